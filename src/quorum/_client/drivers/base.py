"""The code shared by all client drivers, which performs the core's effects."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from math import inf
from typing import Any

from quorum._client.core.choice import Dial
from quorum._client.core.client import ClientCore
from quorum._client.core.connection import ClientConnection
from quorum._client.core.output import Disconnect, Transmit
from quorum._client.core.requests import RemoteCall


class ClientDriver(ABC):
    """Runs one core. A subclass reports each event to `_core`, and then calls `_advance`."""

    def __init__(self, core: ClientCore, clock: Callable[[], float]) -> None:
        self._core = core
        self._now = clock
        self._new_calls: list[RemoteCall[Any]] = []
        """The calls of this turn of the event loop. They are submitted together."""
        self._timer_at = inf

    @abstractmethod
    def close(self) -> None:
        """Fail all calls and hang up, without waiting. The trio thread calls this."""

    def _submit_new_calls(self) -> None:
        calls, self._new_calls = self._new_calls, []
        self._core.submit([call for call in calls if not call.is_done], self._now())

    def _advance(self) -> None:
        """Step the core and perform its effects, until there are no more."""
        core = self._core
        while effects := core.step(self._now()):
            for effect in effects:
                if type(effect) is RemoteCall:
                    self._wake(effect)
                elif type(effect) is Transmit:
                    self._transmit(*effect)
                elif type(effect) is Disconnect:
                    self._disconnect(effect.connection)
                elif type(effect) is Dial:
                    self._dial(effect)
        if core.output.deadline < self._timer_at:
            self._timer_at = core.output.deadline
            self._set_timer()

    def _on_timer(self) -> None:
        self._timer_at = inf
        self._advance()

    @abstractmethod
    def _wake(self, call: RemoteCall[Any]) -> None:
        """Wake the caller of a finished call."""

    @abstractmethod
    def _transmit(self, connection: ClientConnection, data: bytes) -> None:
        """See `Transmit`."""

    @abstractmethod
    def _disconnect(self, connection: ClientConnection) -> None:
        """See `Disconnect`."""

    @abstractmethod
    def _dial(self, dial: Dial) -> None:
        """See `Dial`."""

    @abstractmethod
    def _set_timer(self) -> None:
        """Have `_on_timer` called at `_timer_at`, instead of the time that was set before."""
