"""The base class of `Client` in `quorum.aio` and `quorum.blocking`."""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import Final, TypeVar

from quorum._client.client import Client, S, SharedClientState
from quorum._client.core.queues import closed
from quorum._client.drivers.base import ClientDriver
from quorum.errors import Stopped
from quorumkit._bridge.callers import C, Facade
from quorumkit._bridge.from_threads import ThreadCallers, open_facade
from quorumkit._bridge.opening import OPEN
from quorumkit._bridge.portal import Ended
from quorumkit._system import PerProcess

D = TypeVar("D", bound=ClientDriver)


class ClientFacade(Facade[C, Client[S]]):
    """A client that reconnects, with a new session, on first use in a forked process.

    `do`, `read` and `watch` use a direct driver, which runs in the caller's own loop or thread.
    Everything else uses `inner` in the trio thread, which connects when it is first needed. Locks
    are therefore renewed even while the application is busy or blocks its event loop.
    """

    def __init__(self, callers: C, inner: Client[S]) -> None:
        self._original = self._current = callers, inner

    def __repr__(self) -> str:
        return repr(self._original[1])

    def _client_and_driver(
        self, make: Callable[[SharedClientState, C], D]
    ) -> tuple[Client[S], D | None]:
        """Return the client of this process, and the direct driver that all its parts share.

        The driver is None if the user gave `open_stream`, because that function needs trio.
        """
        callers, client = self._in_this_process()
        shared = client._shared  # noqa: SLF001 - its facade
        if shared.direct_driver is None and shared.open_stream is None:
            with _RECONNECTIONS.get().lock:
                shared.direct_driver = shared.direct_driver or make(shared, callers)
            if callers.portal.ended:  # `connect` has ended before it could close this driver
                shared.direct_driver.close()
        return client, shared.direct_driver  # type: ignore[return-value]  # `make` has made it

    @property
    def callers(self) -> C:  # type: ignore[override]  # nobody sets it
        """The callers of this process."""
        return self._in_this_process()[0]

    @property
    def inner(self) -> Client[S]:  # type: ignore[override]  # nobody sets it
        """The client of this process."""
        return self._in_this_process()[1]

    def _in_this_process(self) -> tuple[C, Client[S]]:
        if self._current[0].portal.is_inherited:
            callers, client = self._original
            if callers.opening not in OPEN:
                raise closed(in_doubt=False)
            new = _RECONNECTIONS.get().connect(callers.opening, client)
            self._current = (
                type(callers)(new.callers.portal, make_error, [callers.opening]),
                Client(new.inner._shared, client._path, token=client._token),  # noqa: SLF001 - its facade
            )
        return self._current

    def _close_inherited(self) -> bool:
        """In a forked process, close its own connection and return True. Otherwise return False."""
        callers, _ = self._original
        if callers.portal.is_inherited:
            _RECONNECTIONS.get().close(callers.opening)
        return callers.portal.is_inherited


class _Reconnections:
    """The new connections of a forked process: one for each inherited client and all its parts."""

    def __init__(self) -> None:
        self.lock = Lock()
        self._clients: dict[object, Facade[ThreadCallers, Client]] = {}

    def connect(self, opening: object, inherited: Client) -> Facade[ThreadCallers, Client]:
        with self.lock:
            if opening not in self._clients:
                manager = inherited._shared.reconnect_after_fork()  # noqa: SLF001 - its facade
                self._clients[opening] = open_facade(manager, Facade, make_error).open()
            return self._clients[opening]

    def close(self, opening: object) -> None:
        with self.lock:
            OPEN.pop(opening, None)
            if opening in self._clients:
                self._clients.pop(opening).callers.opening.close()


_RECONNECTIONS: Final = PerProcess(_Reconnections)


def make_error(error: Ended) -> Stopped:
    """Return the error for a call to a client whose context manager has exited."""
    return Stopped(error.reason, in_doubt=error.in_doubt)
