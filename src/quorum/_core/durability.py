"""Holds messages back until the state that they depend on is durable.

Figure 2: "Updated on stable storage before responding to RPCs". The core never blocks. Instead each
`Persist` has a ticket, each held message names the ticket that it needs, and `Persisted(ticket)`
releases all messages up to that ticket. Writes complete in order, so one fsync can confirm many
tickets.

This module also tracks the last durable index of the local log (`durable`). A leader counts itself,
a follower acknowledges, and entries are applied only up to that index. A truncation lowers the
index that pending writes will confirm. Otherwise the write of a replaced entry would count for the
new entry at the same index.
"""

from __future__ import annotations

from collections import deque
from math import inf

from attrs import define, field

from quorum._core.effects import Send
from quorum._core.events import Ticket
from quorum._core.messages import Index
from quorumkit._contract import DISCARD_HINT

HELD_MAX = 4096
"""The limit on messages that wait for the disk. Beyond it the oldest ones are dropped, which is
safe because Raft tolerates lost messages."""


@define
class _Write:
    """A `Persist` that the driver has not confirmed yet."""

    ticket: Ticket
    last: Index
    """The log is durable up to this index once the write is confirmed."""
    started_at: float


@define
class DurabilityGate:
    """Tracks pending writes and the messages that wait for them."""

    durable: Index
    issued_ticket: Ticket = 0
    persisted_ticket: Ticket = 0
    hard_state_ticket: Ticket = 0
    """The ticket that carried the newest change of term or vote."""
    _writes: deque[_Write] = field(factory=deque)
    held_messages: deque[tuple[Ticket, Send]] = field(factory=deque)

    def issue(self, last: Index, now: float, *, hard: bool) -> Ticket:
        """Return a ticket for a `Persist` that makes our log durable up to `last`."""
        self.issued_ticket += 1
        if hard:
            self.hard_state_ticket = self.issued_ticket
        self._writes.append(_Write(self.issued_ticket, last, now))
        return self.issued_ticket

    def persisted_up_to(self, ticket: Ticket) -> None:
        """Mark the write with this ticket, and all earlier ones, as durable."""
        if not self.persisted_ticket < ticket <= self.issued_ticket:
            raise ValueError(
                f"Persisted({ticket}) is unknown, repeated or out of order: the last ticket is "
                f"{self.issued_ticket}, and {self.persisted_ticket} was confirmed. "
                f"{DISCARD_HINT}"
            )
        self.persisted_ticket = ticket
        while self._writes and self._writes[0].ticket <= ticket:
            self.durable = self._writes.popleft().last

    def truncated(self, start: Index) -> None:
        """Exclude the truncated entries from `start` on from all pending writes."""
        self.durable = min(self.durable, start - 1)
        for write in self._writes:
            write.last = min(write.last, start - 1)

    def hold(self, ticket: Ticket, send: Send) -> None:
        """Hold a message until the write with this ticket is durable."""
        self.held_messages.append((ticket, send))
        if len(self.held_messages) > HELD_MAX:
            self.held_messages.popleft()

    def release(self) -> list[Send]:
        """Remove and return the messages whose writes are durable.

        Held messages are not sorted by ticket, because an acknowledgement of entries waits for the
        newest write, and other messages only for the newest change of term or vote. Few messages
        are held, so a linear scan is enough.
        """
        if not self.held_messages:
            return []
        released = []
        for _ in range(len(self.held_messages)):
            ticket, send = pair = self.held_messages.popleft()
            if ticket <= self.persisted_ticket:
                released.append(send)
            else:
                self.held_messages.append(pair)
        return released

    def postpone(self, seconds: float) -> None:
        """Do not count this time against the pending writes."""
        for write in self._writes:
            write.started_at += seconds

    def stalled_since(self) -> float:
        """Return the start time of the oldest pending write; `inf` if there is none."""
        return self._writes[0].started_at if self._writes else inf
