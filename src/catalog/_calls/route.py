"""The route to one data centre's servers: a `quorum` client, or the in-process replica."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from math import inf
from random import Random
from typing import Any, Final, TypeAlias

import trio

import quorum
from catalog.errors import NoLeader, NoPath, NoServers, QuorumError, ServersNeeded, Unavailable
from quorumkit._bounded import BoundedDict
from quorumkit._errors import reason_of
from quorumkit._tasks.interruptible_waits import InterruptibleWaits

Handle: TypeAlias = "quorum.Client[Any] | quorum.Replica[Any]"
"""A client or a replica. Both have the same methods for commands, reads, watches and parts."""
OpenStream: TypeAlias = Callable[[str], Awaitable[trio.abc.Stream]]

HOME_DATACENTER: Final = ""
"""In a call, this name means the data centre of the agent that receives the call."""
DIAGNOSIS_SECONDS: Final = 1.0
"""The longest search for the reason why a call has failed."""
LAN_ONLY_MESSAGE: Final = "this address is used only within its own data centre"
"""The error for an address that the servers of another data centre have advertised."""
UNUSED_ROUTES_MAX: Final = 64
"""The maximum number of routes to data centres that were named, but never reached."""
PARTS_MAX: Final = 1024
"""The maximum number of handles that a route caches, one per method and token."""


class Route:
    """Opens a client at its first use, and explains why a call has not reached the servers.

    Args:
        nursery: runs the client.
        connect: opens it.
        diagnose: raises the reason why the servers cannot answer, if there is one.

    """

    def __init__(
        self,
        nursery: trio.Nursery,
        connect: Callable[[], AbstractAsyncContextManager[quorum.Client[Any]]],
        diagnose: Callable[[], Awaitable[None]],
    ) -> None:
        self._nursery = nursery
        self._connect = connect
        self._diagnose = diagnose
        self._open_lock = trio.Lock()

        self.client: quorum.Client[Any] | None = None
        self.watches: InterruptibleWaits = InterruptibleWaits()
        """The watches, which are interrupted when `handle` returns a different handle."""
        self.parts: BoundedDict[Hashable, Any] = BoundedDict(PARTS_MAX)
        """The results of `Servers.handle_for`."""

    @property
    def is_closed(self) -> bool:
        """True once the agent or the connection has closed."""
        return self._nursery.cancel_scope.cancel_called

    async def handle(self, *, stale: bool = False) -> Handle:  # noqa: ARG002 - for subclasses
        """Return the handle for the next call, and open the client if this is its first use.

        `stale` says that the call is a stale read, for which a subclass may choose another handle.
        Raises `NoServers` if the agent or client is closed.
        """
        if self.is_closed:
            raise NoServers("this agent or client is closed")
        if self.client is None:
            await self._fail_fast()
            async with self._open_lock:
                if self.client is None:  # another task may have opened it meanwhile
                    self.client = await self._nursery.start(self._stay_connected)
        assert self.client is not None, "it was just opened"
        return self.client

    def local_version(self) -> Hashable | None:
        """Return a value that changes with each entry that this agent's own replica applies.

        It is `None` unless that replica answers the calls.
        """
        return None

    async def explain(self, error: Unavailable) -> QuorumError:
        """Return the error for the user, such as `NoLeader` with what is known of the voters."""
        with trio.move_on_after(DIAGNOSIS_SECONDS):
            try:
                await self._diagnose()
            except (NoLeader, NoServers, NoPath, ServersNeeded) as reason:
                return reason
            except QuorumError:
                pass  # the diagnosis itself has failed, so report the original error
        return self._fallback_error(error)

    def _fallback_error(self, error: Unavailable) -> QuorumError:
        """Return the error to report if the diagnosis finds no reason."""
        return NoServers(reason_of(error))

    async def _fail_fast(self) -> None:
        """Let a subclass raise an error if waiting for the servers cannot help."""

    async def _stay_connected(self, task_status: trio.TaskStatus[quorum.Client[Any]]) -> None:
        """Open the client, pass it to `task_status`, and keep it open until cancelled."""
        async with self._connect() as client:
            task_status.started(client)
            await trio.sleep_forever()


class _RemoteRoute(Route):
    """The route to another data centre."""

    _has_failed = False
    """After a failure, calls do not wait for a data centre that gossip knows to be down."""

    async def handle(self, *, stale: bool = False) -> Handle:
        if self._has_failed:
            await self._fail_fast()
            self._has_failed = False
        return await super().handle(stale=stale)

    async def explain(self, error: Unavailable) -> QuorumError:
        self._has_failed = True
        return await super().explain(error)

    async def _fail_fast(self) -> None:
        with suppress(NoLeader):  # the servers may be holding an election, so waiting can help
            await self._diagnose()

    def _fallback_error(self, error: Unavailable) -> QuorumError:
        return NoPath(f"no server of that data centre has answered: {reason_of(error)}")


class RemoteRoutes:
    """The routes to other data centres.

    The arguments are the same as for `Route`, but both functions take the data centre's name.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        connect: Callable[[str], AbstractAsyncContextManager[quorum.Client[Any]]],
        diagnose: Callable[[str], Awaitable[None]],
    ) -> None:
        self._nursery = nursery
        self._connect = connect
        self._diagnose = diagnose
        self._routes: dict[str, Route] = {}

    def to(self, datacenter: str) -> Route:
        """Return the route to a data centre, and create it if necessary."""
        if datacenter not in self._routes:
            self._limit_unused_routes()
            self._routes[datacenter] = _RemoteRoute(
                self._nursery,
                partial(self._connect, datacenter),
                partial(self._diagnose, datacenter),
            )
        return self._routes[datacenter]

    def _limit_unused_routes(self) -> None:
        """Drop the oldest route that has never connected, if there are `UNUSED_ROUTES_MAX` of them.

        This bounds the memory, because callers may ask for any number of unknown data centres.
        """
        unused = [name for name, route in self._routes.items() if route.client is None]
        if len(unused) >= UNUSED_ROUTES_MAX:
            del self._routes[unused[0]]


@asynccontextmanager
async def open_client(
    addresses: Callable[[], Iterable[str]],
    open_stream: OpenStream,
    registry_type: type,
    timeout: float,
    random: Random,
    *,
    is_remote_datacenter: bool = False,
    idle_timeout: float = inf,
    prefer: str | None = None,
) -> AsyncIterator[quorum.Client[Any]]:
    """Open a client whose streams have passed the handshake of an agent's port.

    Another data centre (`is_remote_datacenter`) is identified by its name, not by its cluster ID,
    so it stays reachable after it was rebuilt. `open_stream` dials an address and makes that
    handshake. For the other arguments, see `quorum.connect`.
    """

    async def open_or_fail(address: str) -> trio.abc.Stream:
        try:
            return await open_stream(address)
        except QuorumError as error:
            # A watch retries after a `ConnectionError`, but might give up after any other error.
            raise ConnectionError(reason_of(error)) from error

    async with quorum.connect(
        addresses,
        registry_type,
        timeout=timeout,
        idle_timeout=idle_timeout,
        prefer=prefer,
        pin_cluster=not is_remote_datacenter,
        open_stream=open_or_fail,
        random=Random(random.getrandbits(64)),
    ) as client:
        yield client
