"""A background worker of a web application: it runs in one process of three.

`lifespan` is what FastAPI and Starlette take (`FastAPI(lifespan=lifespan_of("ann", ...))`); neither
is needed here. The worker runs where the lock is held, which need not be where Raft's leader is. It
gets a fencing token that grows with each holder. The database rejects lower tokens, so a paused
process that has lost the lock does no harm.

Prints:
    one of three works
    it is shut down: another works
    its token is higher: True
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from quorum import Members, MemoryNetwork, MemoryStorage
from quorum.aio import Replica, open_replica
from quorum.batteries import Lock, hold

log = logging.getLogger("worker")

NAMES = ("ann", "bob", "cem")


class Invoices:
    """A stand-in for a database that all processes share."""

    def __init__(self) -> None:
        self.tokens: list[int] = []
        self.workers: asyncio.Queue[str] = asyncio.Queue()
        """The name of each new worker, after its first write."""

    def write(self, name: str, token: int) -> None:
        """Store an invoice, unless its fencing token is stale."""
        newest = max(self.tokens, default=0)
        if token < newest:
            raise PermissionError(f"{name} has lost the lock")
        if token > newest:
            self.tokens.append(token)
            self.workers.put_nowait(name)


async def work(name: str, lock: Replica[Lock], invoices: Invoices) -> None:
    """Write invoices whenever it is our turn, until cancelled."""
    while True:
        try:
            # Cancelled when the lease is lost. If we die, others wait until it ends.
            async with lock.block(hold, lease=5.0) as token:
                while True:
                    invoices.write(name, token)
                    await asyncio.sleep(0.01)
        except Exception:  # no task awaits this one, so log the error and continue
            log.exception("the worker at %s has failed; it will try again", name)
            await asyncio.sleep(1.0)  # another one may have its turn


def lifespan_of(
    name: str, network: MemoryNetwork, invoices: Invoices
) -> Callable[[object], AbstractAsyncContextManager[None]]:
    """Return the application's lifespan. In production use `JournalStorage` and `TcpLinks`.

    In production also end the process when the server fails: see docs/guides/event-loops.md.
    """

    @asynccontextmanager
    async def lifespan(_app: object) -> AsyncIterator[None]:
        storage = MemoryStorage(members=Members(voters=NAMES))
        async with open_replica(name, Lock(), storage=storage, links=network.link(name)) as lock:
            worker = asyncio.create_task(work(name, lock, invoices))
            try:
                yield
            finally:
                worker.cancel()
                await asyncio.wait([worker])

    return lifespan


async def main() -> None:
    """Simulate three processes of the application, and shut down the one that works."""
    network, invoices = MemoryNetwork(), Invoices()
    async with asyncio.TaskGroup() as group:
        stops = {name: asyncio.Event() for name in NAMES}

        async def run(name: str) -> None:
            async with lifespan_of(name, network, invoices)(None):
                await stops[name].wait()

        for name in NAMES:
            group.create_task(run(name))
        first = await invoices.workers.get()
        print("one of three works")
        stops[first].set()
        second = await invoices.workers.get()
        print("it is shut down:", "another works" if second != first else "it works on")
        print("its token is higher:", invoices.tokens[1] > invoices.tokens[0])
        for stop in stops.values():
            stop.set()


if __name__ == "__main__":
    asyncio.run(main())
