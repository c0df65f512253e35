"""`Client` and `connect` of `quorum.aio`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Concatenate, Final, Generic, ParamSpec, TypeVar

from quorum._calls.aio import wait_undoable_call
from quorum._client.client import AsyncWatch, S, SharedClientState
from quorum._client.client import Client as TrioClient
from quorum._client.client import connect as trio_connect
from quorum._client.core.requests import RemoteCall
from quorum._client.drivers.on_asyncio import AsyncioDriver
from quorum._client.facade import ClientFacade, make_error
from quorumkit._bridge.callers import Watch
from quorumkit._bridge.from_asyncio import AsyncioCallers, awaited, opener

P = ParamSpec("P")
T = TypeVar("T")


class Client(ClientFacade[AsyncioCallers, S], Generic[S]):  # pyright needs `Generic` to infer `S`
    """A client that is not a cluster member; see `quorum.Client`. Created by `connect`.

    It reconnects automatically in a forked process.
    """

    async def close(self) -> None:
        """Close a client from `open()`. In a forked process, the parent is unaffected."""
        if not self._close_inherited():
            await self.callers.opening.close()

    async def do(
        self, command: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Apply a command exactly once on every server, and return its result.

        If the caller is cancelled, the command is applied at most once, possibly later.

        Raises:
            TypeError, ValueError: the cluster cannot accept this command or these arguments.
            CommandFailed: the method raised an exception. The error is also an instance of that
                exception's class.
            AppliedWithoutResult: the command was applied, but its result cannot be sent.
            Overloaded: the cluster is too busy to answer in time; nothing was written.
            Unavailable: the call timed out; nothing was written.
            Indeterminate: the call timed out; the command may have been applied, or may still be.

        """
        client, driver = self._client_and_driver(_new_driver)
        return await self._run(driver, client._write(command, args, kwargs))  # noqa: SLF001 - its facade

    async def do_or_undo(
        self,
        act: Callable[[TrioClient[S]], Awaitable[T]],
        undo: Callable[[TrioClient[S], T], Awaitable[object]],
    ) -> T:
        """Return the result of `act`, or pass it to `undo` if the caller has stopped waiting.

        Use this for commands that acquire something. Both functions run in trio, receive a client
        whose `do` has no timeout, and keep running in the background after the caller has given up.
        If `act` cannot start in time, the caller gets `Overloaded` or `Unavailable`.
        """
        return await wait_undoable_call(self.callers, self.inner._undoable_call(act, undo))  # noqa: SLF001 - its facade

    async def read(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Perform a linearizable read: call a read-only method on a server; return its result.

        Raises:
            TypeError: `query` is not a public method of the class. A lambda cannot be sent.
            CommandFailed: the method raised an exception. The error is also an instance of that
                exception's class.

        """
        client, driver = self._client_and_driver(_new_driver)
        return await self._run(driver, client._read(query, args, kwargs))  # noqa: SLF001 - its facade

    async def read_stale(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Perform a stale read from one server's local state. Works even without a quorum.

        Unlike with `read`, the result may miss acknowledged writes, and may be older than a
        previous result from another server.
        """
        result, _age = await self.read_stale_with_age(query, *args, **kwargs)
        return result

    async def read_stale_with_age(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[T, float]:
        """Return the result of `read_stale` and an upper bound on its staleness, in seconds.

        The result reflects every write older than this age. The age stays below about a second
        while the server can reach a quorum, and grows otherwise. It is infinite if unknown, as
        after a restart without a quorum.
        """
        client, driver = self._client_and_driver(_new_driver)
        return await self._run(driver, client._stale_read_call(query, args, kwargs))  # noqa: SLF001 - its facade

    def watch(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Watch[T]:
        """Yield the result of `read`, now and whenever it changes.

        Rapid changes may be coalesced. The watch survives outages, during which its `connected` is
        false. Results never go back in time, even after a failover, unless the cluster is recovered
        or restored from a backup. The watch raises `Unavailable` only if the servers reject this
        client, for example because of a wrong secret.

        Each result is yours to modify. If it consists of a table's rows, or of other immutable
        values, only the changed ones are sent.
        """
        return AsyncWatch(self.inner._encode_query(query, args, kwargs), self._poll)  # noqa: SLF001 - its facade

    def with_token(self, token: str) -> Client[S]:
        """Return a client that presents this token to a `Guarded` class, on the same connection.

        Each of its methods raises `Denied` if the class does not allow the request.
        """
        return Client(self.callers, self.inner.with_token(token))

    def part(self, choose: Callable[[S], T]) -> Client[T]:
        """Return the client for the object in a field: `client.part(lambda app: app.stock)`."""
        return Client(self.callers, self.inner.part(choose))

    def _poll(self, call: RemoteCall[T]) -> Awaitable[T]:
        return self._run(self._client_and_driver(_new_driver)[1], call)

    def _run(self, driver: AsyncioDriver | None, call: RemoteCall[T]) -> Awaitable[T]:
        if driver is not None and driver.loop is asyncio.get_running_loop():
            return driver.run(call)
        return self._run_in_trio(call)

    async def _run_in_trio(self, call: RemoteCall[T]) -> T:
        """Make a call in the trio thread: for `open_stream`, or for a call from another loop."""
        await self.callers.run(partial(self.inner._shared.driver.wait, call), writes=call.writes)  # noqa: SLF001 - its facade
        return call.result()

    backup: Final = awaited(TrioClient.backup, writes=False)
    upgrade: Final = awaited(TrioClient.upgrade)
    is_ready: Final = awaited(TrioClient.is_ready, writes=False)
    status: Final = awaited(TrioClient.status, writes=False)
    add_member: Final = awaited(TrioClient.add_member)
    remove_member: Final = awaited(TrioClient.remove_member)
    replace_member: Final = awaited(TrioClient.replace_member)
    transfer_leadership: Final = awaited(TrioClient.transfer_leadership)


def _new_driver(shared: SharedClientState, callers: AsyncioCallers) -> AsyncioDriver:
    return AsyncioDriver(shared.new_core(), callers.loop)


connect: Final = opener(trio_connect, Client, make_error)
