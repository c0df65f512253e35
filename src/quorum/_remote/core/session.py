"""The sequence numbers of a client's writes (thesis 6.3).

A write keeps its number for all attempts, and the servers apply each number once
(`quorum._machine.sessions`). A client sends no keepalives for its session. If it has not written
for a long time, it opens a new session.
"""

from __future__ import annotations

from quorum._machine.session_requests import command_request
from quorum.errors import ConfigError


class SessionWindow:
    """A session that the servers have opened, and the numbers of its writes in flight."""

    def __init__(self, answer: object, sent_at: float) -> None:
        """`answer` is the result of `open_request`. Raise `ConfigError` if it is not a session."""
        match answer:
            case [int(id), int(ttl_ms), int(size)] if min(id, ttl_ms, size) > 0:
                self.id: int = id
                self._ttl, self._window_size = ttl_ms / 1000, size
            case _:
                raise ConfigError(
                    f"the servers answered {answer!r:.100}, which is not a session: their state "
                    f"machine must be wrapped in quorum.lowlevel.Sessions"
                )
        self.has_expired = False
        self._last_contact = sent_at
        self._next_sequence = 1
        self._in_flight: dict[int, None] = {}
        """The numbers of the writes that have not ended, lowest first."""

    def is_stale(self, now: float) -> bool:
        """Return True if the session has expired or might expire before a new write is applied."""
        return self.has_expired or now > self._last_contact + self._ttl / 2

    @property
    def has_capacity(self) -> bool:
        """True if another write fits into the window of results that the servers keep."""
        return self._next_sequence - self._lowest_in_flight < self._window_size

    @property
    def _lowest_in_flight(self) -> int:
        return next(iter(self._in_flight), self._next_sequence)

    def allocate_sequence(self) -> int:
        """Return the number of a new write."""
        number, self._next_sequence = self._next_sequence, self._next_sequence + 1
        self._in_flight[number] = None
        return number

    def release(self, number: int) -> None:
        """Note that a write will not be sent again, so that the servers can forget its result."""
        self._in_flight.pop(number, None)

    def note_answer(self, sent_at: float) -> None:
        """Note a response, which proves that the session was open when its request was sent."""
        self._last_contact = max(self._last_contact, sent_at)

    def header(self, number: int) -> bytes:
        """Return the envelope for an attempt of this write."""
        return command_request(self.id, number, self._lowest_in_flight, b"")
