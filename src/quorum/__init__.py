"""Raft: a replicated log for your own state machine, on trio.

Three servers in one process count together, and the result survives the loss of one of them:

    import trio
    from attrs import define
    from quorum import Members, MemoryNetwork, MemoryStorage, command, open_replica

    NAMES = ("ann", "bob", "cem")

    @define
    class Counter:
        total: int = 0

        @command
        def add(self, number: int) -> int:
            self.total += number
            return self.total

    async def serve(name, network, *, task_status):
        storage, links = MemoryStorage(members=Members(voters=NAMES)), network.link(name)
        async with open_replica(name, Counter(), storage=storage, links=links) as counter:
            task_status.started(counter)
            await trio.sleep_forever()

    async def main():
        network = MemoryNetwork()
        async with trio.open_nursery() as nursery:
            ann, bob, cem = [await nursery.start(serve, name, network) for name in NAMES]
            print("together:", await ann.do(Counter.add, 40), await bob.do(Counter.add, 2))
            nursery.cancel_scope.cancel()

    trio.run(main)

For servers on several machines use `JournalStorage` and `TcpLinks` instead. `quorum.aio` and
`quorum.blocking` have the same names for asyncio and for threads. `open_server` runs a state
machine that you write yourself, such as a `CommandMachine`. The core (`quorum.core`) is a
pure function of events and time; `quorum.trio` drives it.
"""

from quorumkit.lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi
