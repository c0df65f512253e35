"""A replicated counter: three servers have the same total, and any of them may be asked.

They share a process here; `counter_servers.py` runs them as processes, with disks and TCP.

Prints:
    ann adds 40: 40
    bob adds 2: 42
    cem has 42
"""

import trio
from attrs import define

from quorum import Members, MemoryNetwork, MemoryStorage, Replica, command, open_replica

NAMES = ("ann", "bob", "cem")


@define
class Counter:
    """The replicated state. Only commands change it, in the same order on every server."""

    total: int = 0

    @command
    def add(self, number: int) -> int:
        """Add a number; return the new total."""
        self.total += number
        return self.total


async def serve(
    name: str, network: MemoryNetwork, *, task_status: trio.TaskStatus[Replica[Counter]]
) -> None:
    """Run one server."""
    storage = MemoryStorage(members=Members(voters=NAMES))
    async with open_replica(name, Counter(), storage=storage, links=network.link(name)) as replica:
        task_status.started(replica)
        await trio.sleep_forever()


async def main() -> None:
    """Start three servers, and count."""
    network = MemoryNetwork()
    async with trio.open_nursery() as nursery:
        ann, bob, cem = [await nursery.start(serve, name, network) for name in NAMES]
        print("ann adds 40:", await ann.do(Counter.add, 40))
        print("bob adds 2:", await bob.do(Counter.add, 2))
        print("cem has", await cem.read(lambda counter: counter.total))
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main)
