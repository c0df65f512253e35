"""Release 0.4 keeps the schemas of an older cluster, in which locks have no queue.

In `samples/0.4/lock-without-queue`, the real 0.3.0 gave the lock to ann. The real 0.4.0 then
renewed her lease, and was stopped cleanly.
"""

import quorum
from quorum.batteries import Lock
from tests.compatibility.conftest import unpacked


async def test_a_lock_keeps_its_holder_and_gets_the_queue(tmp_path):
    """The user's class need not change for that."""
    directory = unpacked("0.4", tmp_path) / "lock-without-queue"
    storage = quorum.JournalStorage(directory, node="a", cluster="shop")
    links = quorum.MemoryNetwork().link("a")
    async with quorum.open_replica("a", Lock(), storage=storage, links=links) as lock:
        _, _, ticket = await lock.do(Lock.acquire_in_turn, 0, "bob", 15.0)

        assert ("ann", [ticket]) == await lock.read(lambda it: (it.holder, [*it.waiters]))
