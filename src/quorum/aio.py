"""`quorum` for asyncio: the same names, and each method is awaited as in trio.

    async with quorum.aio.serve(Counter()) as counter:
        await counter.do(Counter.add, 5)

One thread of this process runs trio for all its servers. Their state machines live there, so read
your own in `await server.look(...)`. A call is cancelled together with its asyncio task. When a
server fails, the block of its context manager is cancelled and raises the error, as in trio. See
`docs/raft/event-loops.md`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

import quorum
from quorum.calls.undo import Claim
from quorum.facades import ClientFacade, ServerFacade, make_error
from quorum.machine.state_machine import succeeded
from quorum.remote.client import AsyncWatch, OpenClient
from quorum.remote.core.requests import RemoteCall
from quorum.remote.drivers.on_asyncio import AsyncioDriver
from quorum.remote.service import accept_clients
from quorumkit.bridge.callers import Facade, as_async, immediate
from quorumkit.bridge.from_asyncio import (
    AsyncioCallers,
    AsyncioWatch,
    awaited,
    opener,
)

__all__ = [
    "Client",
    "Replica",
    "Server",
    "accept_clients",
    "connect",
    "open_replica",
    "open_server",
    "serve",
    "serve_and_connect",
]

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


async def _wait_claim(callers: AsyncioCallers, claim: Claim[T]) -> T:
    """Return the result of a claim. Undo it if the caller is cancelled.

    That includes a cancellation while the result is crossing from the trio thread.
    """
    try:
        return await callers.run(claim.wait)
    except BaseException:
        if not callers.portal.ended:
            callers.portal.call_soon(claim.abandon)
        raise


class _Closable:
    callers: AsyncioCallers

    async def close(self) -> None:
        """Undo `open()`. If the server has failed, raise its error."""
        await self.callers.opening.close()


class Server(_Closable, ServerFacade[AsyncioCallers]):
    """A running server; see `quorum.Server`. Made by `open_server`."""

    async def propose(self, command: bytes) -> Any:
        """See `quorum.Server.propose`."""
        start = self.inner.submit
        return succeeded(await self.callers.wait(lambda reply: start(command).then(reply)))

    async def look(self, function: Callable[[], T]) -> T:
        """See `quorum.Server.look`. Unless the machine has a thread, the function must not wait."""
        if self._has_thread:
            return await self.callers.run(lambda: self.inner.look(function), writes=False)
        return await self.callers.wait(immediate(function))

    propose_many = awaited(quorum.Server.propose_many)
    read_barrier = awaited(quorum.Server.read_barrier, writes=False)
    change_members = awaited(quorum.Server.change_members)
    add_member = awaited(quorum.Server.add_member)
    remove_member = awaited(quorum.Server.remove_member)
    replace_member = awaited(quorum.Server.replace_member)
    upgrade = awaited(quorum.Server.upgrade)
    transfer_leadership = awaited(quorum.Server.transfer_leadership)
    take_snapshot = awaited(quorum.Server.take_snapshot, writes=False)
    backup = awaited(quorum.Server.backup, writes=False)
    statistics = awaited(as_async(quorum.Server.statistics), writes=False)
    counters = awaited(as_async(quorum.Server.counters), writes=False)
    wait_applied = awaited(quorum.Server.wait_applied, writes=False)
    is_ready = awaited(quorum.Server.is_ready, writes=False)
    wait_leader = awaited(quorum.Server.wait_leader, writes=False)
    wait_role_change = awaited(quorum.Server.wait_role_change, writes=False)


class Replica(_Closable, Facade[AsyncioCallers, quorum.Replica[S]], Generic[S]):
    """A replicated object; see `quorum.Replica`. Made by `serve` and `open_replica`."""

    if not TYPE_CHECKING:
        __getattr__ = quorum.Replica.__getattr__

    @property
    def server(self) -> Server:
        """See `quorum.Replica.server`."""
        return Server(self.callers, self.inner.server)

    async def do(
        self, command: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Replica.do`."""
        return await self.callers.submit(self.inner._write(command, args, kwargs))  # noqa: SLF001 - its facade

    async def do_or_undo(
        self,
        act: Callable[[quorum.Replica[S]], Awaitable[T]],
        undo: Callable[[quorum.Replica[S], T], Awaitable[object]],
    ) -> T:
        """See `quorum.Replica.do_or_undo`. Both functions run in the trio thread."""
        return await _wait_claim(self.callers, self.inner._claim(act, undo))  # noqa: SLF001 - its facade

    async def read(
        self, question: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Replica.read`."""
        if not self.inner._in_thread:  # noqa: SLF001 - its facade
            return await self.callers.submit(self.inner._read(question, args, kwargs))  # noqa: SLF001 - its facade
        return await self.callers.run(
            lambda: self.inner.read(question, *args, **kwargs), writes=False
        )

    async def peek(
        self, question: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Replica.look`. Here `peek` and `look` are the same."""
        if self.inner._look_waits:  # noqa: SLF001 - its facade
            return await self.callers.run(
                lambda: self.inner.look(question, *args, **kwargs), writes=False
            )
        return await self.callers.wait(
            immediate(lambda: self.inner.peek(question, *args, **kwargs))
        )

    look = peek

    def watch(
        self, question: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> AsyncioWatch[T]:
        """See `quorum.Replica.watch`."""
        return AsyncioWatch(self.callers, self.inner.watch(question, *args, **kwargs))

    async def is_ready(self) -> bool:
        """See `quorum.Server.is_ready`."""
        return await self.server.is_ready()

    def part(self, choose: Callable[[S], T]) -> Replica[T]:
        """See `quorum.Replica.part`."""
        return Replica(self.callers, self.inner.part(choose))


class Client(ClientFacade[AsyncioCallers]):
    """A client that is not a cluster member; see `quorum.Client`. `connect` creates it.

    In a forked process it connects again by itself.
    """

    async def close(self) -> None:
        """Undo `open()`. In a forked process, this does not affect the parent."""
        if not self._close_inherited():
            await self.callers.opening.close()

    async def do(
        self, command: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Client.do`."""
        client, driver = self._local(_new_driver)
        return await self._run(driver, client._write(command, args, kwargs))  # noqa: SLF001 - its facade

    async def do_or_undo(
        self,
        act: Callable[[quorum.Client], Awaitable[T]],
        undo: Callable[[quorum.Client, T], Awaitable[object]],
    ) -> T:
        """See `quorum.Client.do_or_undo`. Both functions run in the trio thread."""
        return await _wait_claim(self.callers, self.inner._claim(act, undo))  # noqa: SLF001 - its facade

    async def read(
        self, query: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Client.read`."""
        client, driver = self._local(_new_driver)
        return await self._run(driver, client._read(query, args, kwargs))  # noqa: SLF001 - its facade

    async def look(
        self, query: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Client.look`."""
        client, driver = self._local(_new_driver)
        return await self._run(driver, client._read(query, args, kwargs, stale=True))  # noqa: SLF001 - its facade

    def watch(
        self, query: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> AsyncWatch[T]:
        """See `quorum.Client.watch`."""
        return AsyncWatch(*self.inner._watch(query, args, kwargs), self._poll)  # noqa: SLF001 - its facade

    def part(self, choose: Callable[[Any], object]) -> Client:
        """See `quorum.Client.part`."""
        return Client(self.callers, self.inner.part(choose))

    def _poll(self, call: RemoteCall[T]) -> Awaitable[T]:
        return self._run(self._local(_new_driver)[1], call)

    def _run(self, driver: AsyncioDriver | None, call: RemoteCall[T]) -> Awaitable[T]:
        if driver is not None and driver.loop is asyncio.get_running_loop():
            return driver.run(call)
        return self._run_in_trio(call)

    async def _run_in_trio(self, call: RemoteCall[T]) -> T:
        """Make a call in the trio thread: for `open_stream`, or for a call from another loop."""
        await self.callers.run(partial(self.inner._shared.driver.wait, call), writes=call.writes)  # noqa: SLF001 - its facade
        return call.result()

    backup = awaited(quorum.Client.backup, writes=False)
    upgrade = awaited(quorum.Client.upgrade)
    is_ready = awaited(quorum.Client.is_ready, writes=False)
    status = awaited(quorum.Client.status, writes=False)
    add_member = awaited(quorum.Client.add_member)
    remove_member = awaited(quorum.Client.remove_member)
    replace_member = awaited(quorum.Client.replace_member)
    transfer_leadership = awaited(quorum.Client.transfer_leadership)


def _new_driver(shared: OpenClient, callers: AsyncioCallers) -> AsyncioDriver:
    return AsyncioDriver(shared.new_core(), callers.loop)


connect = opener(quorum.connect, Client, make_error)
serve = opener(quorum.serve, Replica, make_error)
serve_and_connect = opener(quorum.serve_and_connect, Client, make_error)
open_server = opener(quorum.open_server, Server, make_error)
open_replica = opener(quorum.open_replica, Replica, make_error)
