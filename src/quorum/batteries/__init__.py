"""Ready-made replicated data structures for `quorum.serve`.

    async with open_replica("n1", Dict[str, int](), storage=storage, links=links) as prices:
        await prices.do(Dict.put, "pear", 5)
        await prices.read(Dict.get, "pear")

To share one log, make them fields of one class and select one with
`replica.part(lambda app: app.prices)`. Every command is applied exactly once. Type parameters
declare the key and value types, as in `Dict[str, Job]`.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi
