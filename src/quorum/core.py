"""The pure core: Raft as a function from events to effects.

`Raft.step` takes events, such as `Received` and `Persisted`, and returns effects, such as `Send`
and `Persist`, which a driver performs. `quorum.pending` matches requests with their results,
`quorum.net.wire` turns messages into bytes, and `quorum.codec` does so for the disk. None of them
imports trio. docs/reference/drivers.md states the contract of a driver, and examples/raft_cores.py
is a small one.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in core.pyi
