"""What a core asks of its driver: effects, and the time of the next step."""

from __future__ import annotations

from math import inf
from typing import Any, NamedTuple, TypeAlias

from quorum._client.core.choice import Dial
from quorum._client.core.connection import CHECK_SECONDS, ClientConnection
from quorum._client.core.requests import RemoteCall


class Transmit(NamedTuple):
    """An effect: send these bytes. Set `connection.is_full` while some of them are left over."""

    connection: ClientConnection
    data: bytes


class Disconnect(NamedTuple):
    """An effect: close this connection."""

    connection: ClientConnection


ClientEffect: TypeAlias = Dial | Transmit | Disconnect | RemoteCall[Any]
"""An action for the driver. A call as an effect has finished, and its caller must be woken."""


class Output:
    """All parts of a core add to this, and `ClientCore.step` passes it on to the driver."""

    def __init__(self) -> None:
        self.effects: list[ClientEffect] = []
        self.deadline: float = inf
        """The time at which `step` must be called at the latest."""
        self.check_at: float = inf
        """The time of the next periodic check. A client without a connection or work has none."""

    def wake_at(self, time: float) -> None:
        """Ask for a step at this time, or earlier."""
        if time < self.deadline:  # noqa: PLR1730 - each call comes here, and `min` is slower
            self.deadline = time

    def start_checks(self, now: float) -> None:
        """Schedule the next periodic check, unless one is scheduled already."""
        if self.check_at == inf:
            self.check_at = now + CHECK_SECONDS
            self.wake_at(self.check_at)
