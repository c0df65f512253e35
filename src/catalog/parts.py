"""The parts of the standard registry, their value types, and transaction steps.

The methods of `Catalog` cover the common calls. For the others, pass a part's method directly:

    await catalog.do(Services.register_node, Node("db", "10.0.0.9"))

The functions here help you write commands and queries for your own parts. Constants such as
`LOCKED` and `UNKNOWN_KEY` are the values of `Refused.code` that these parts add to `Refusal`.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in parts.pyi
