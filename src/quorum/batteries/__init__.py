"""Ready-made replicated data structures for `quorum.open_replica`.

    async with open_replica("n1", Dict[str, int](), storage=storage, links=links) as prices:
        await prices.do(Dict.put, "pear", 5)
        await prices.read(Dict.get, "pear")

To share one log, make them fields of one class, and select one with `replica.part(lambda app:
app.prices)`. Every command is applied exactly once. The annotation gives the types of keys and
values, as in `Dict[str, Job]`.
"""

from quorum.batteries.containers import Counter, Dict, Queue, Set, wait_item
from quorum.batteries.leases import Change, Changes, ChangesLost, Lease, Leases
from quorum.batteries.lock import LeaseLost, Lock, Locks, hold, lead
from quorum.batteries.value import Value

__all__ = [
    "Change",
    "Changes",
    "ChangesLost",
    "Counter",
    "Dict",
    "Lease",
    "LeaseLost",
    "Leases",
    "Lock",
    "Locks",
    "Queue",
    "Set",
    "Value",
    "hold",
    "lead",
    "wait_item",
]
