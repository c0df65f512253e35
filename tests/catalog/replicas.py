"""A replica without Raft: the test applies the commands."""

from __future__ import annotations

from typing import Any

import trio

from catalog.features.services.queries import GossipServices
from catalog.rpc.request import handlers_of
from catalog.store.command import Command
from catalog.store.query import Reply
from catalog.store.replica import StoreReplica
from catalog.watch.server import Subscriptions
from tests.catalog.stores import Registry

__all__ = ["LocalReplica"]


class RaftServer:
    """A leader whose replica has everything."""

    def __init__(self, name: str) -> None:
        self.id = self.leader = name

    async def read_barrier(self) -> None:
        await trio.lowlevel.checkpoint()


class LocalReplica:
    """Answers requests like a server."""

    def __init__(self, write, nursery: trio.Nursery, name: str = "s") -> None:
        self._name = name
        self.registry = Registry()
        self.requests: list[object] = []
        self._error: Exception | None = None
        self._failed = trio.Event()
        self._write = write
        self._nursery = nursery
        self.restart()

    def restart(self, epoch: str = "epoch") -> None:
        """Forget the clients, as another server would."""
        replica = StoreReplica(RaftServer(self._name), self.registry, epoch)  # type: ignore[arg-type]
        self.subscriptions = Subscriptions(replica)
        self._handlers = {**replica.handlers(), **handlers_of(self.subscriptions)}
        self._nursery.start_soon(replica.run)

    def fail(self, error: Exception | None) -> None:
        """Raise an error for all requests, also the pending ones; `None`: answer again."""
        self._error = error
        self._failed.set()
        self._failed = trio.Event()

    def do(self, *commands: Command[Any]) -> None:
        """Apply commands."""
        for answer in self._write(self.registry, *commands):
            assert answer.ok, answer.detail

    async def __call__(self, request):
        self.requests.append(request)
        await trio.sleep(0.01)
        if isinstance(request, GossipServices):
            await trio.sleep(request.wait_seconds)
            return Reply((), 1)
        answer = None
        if self._error is None:
            async with trio.open_nursery() as nursery:

                async def cancel() -> None:
                    await self._failed.wait()
                    nursery.cancel_scope.cancel()

                nursery.start_soon(cancel)
                answer = await self._handlers[type(request)](request)
                nursery.cancel_scope.cancel()
        if self._error is not None:
            raise self._error
        await trio.sleep(0.01)
        return answer
