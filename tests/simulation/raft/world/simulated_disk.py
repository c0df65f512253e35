"""A disk that is slow, batches its writes, and loses at a crash what it had not synced.

The *durable* state survives a crash: term, vote, log and snapshots. The *queue* holds pending
operations. At a crash any prefix of them may have reached the disk; a torn write counts as not
written, because a journal's checksum drops it. Queued operations are performed in order, as one
write.
"""

from __future__ import annotations

from random import Random
from typing import TypeAlias

from attrs import Factory, define, frozen

from quorum._core.effects import Persist, Trim
from quorum._core.events import Recovered
from quorum._core.messages import (
    Entries,
    Index,
    Kind,
    Members,
    NodeId,
    ServerId,
    SnapshotMark,
    Term,
)


@frozen
class Save:
    """An operation that saves a snapshot. A later reset or trim makes it current."""

    mark: SnapshotMark
    data: bytes
    sender: NodeId | None = None
    """The sender of a received snapshot; None for a local one."""
    term: Term = 0
    round: int = 0


Order: TypeAlias = Persist | Save | Trim


@define
class SimulatedDisk:
    """One server's durable state and its pending writes."""

    term: Term = 0
    vote: NodeId | None = None
    mark: SnapshotMark = Factory(SnapshotMark)
    first: Index = 1
    base_term: Term = 0
    snapshots: dict[Index, tuple[SnapshotMark, bytes]] = Factory(dict)
    queue: list[Order] = Factory(list)
    writing: int = 0
    """The number of queued operations in the current write."""
    server_id: ServerId = ""
    _terms: list[Term] = Factory(list)
    _stamps: list[int] = Factory(list)
    _kinds: bytearray = Factory(bytearray)
    _payloads: list[bytes] = Factory(list)

    @classmethod
    def bootstrap(cls, members: Members, server_id: ServerId = "") -> SimulatedDisk:
        """Return the disk of a server that has never run."""
        return cls(mark=SnapshotMark(members=members), server_id=server_id)

    @property
    def last(self) -> Index:
        """Index of the last durable entry, or of the snapshot if that is further."""
        return max(self.first + len(self._terms) - 1, self.mark.index)

    @property
    def is_bootstrapped(self) -> bool:
        """See `quorum._core.log.Log.is_bootstrapped`."""
        return self.mark.index > 0 or any(kind != Kind.MEMBERS for kind in self._kinds)

    def term_at(self, index: Index) -> Term | None:
        """Return the term of a durable entry, or None if it is missing or compacted."""
        if index == self.mark.index:
            return self.mark.term
        if index == self.first - 1:
            return self.base_term
        place = index - self.first
        return self._terms[place] if 0 <= place < len(self._terms) else None

    def holds(self, index: Index, term: Term) -> bool:
        """Return whether this entry is durable here, in the log or in the snapshot."""
        return self.mark.index >= index or self.term_at(index) == term

    def begin(self) -> bool:
        """Start writing the queue; return False if it is empty or a write is in progress."""
        if self.writing or not self.queue:
            return False
        self.writing = len(self.queue)
        return True

    def finish(self) -> list[Order]:
        """Complete the current write and return its operations."""
        done, self.queue = self.queue[: self.writing], self.queue[self.writing :]
        self.writing = 0
        for order in done:
            self.execute(order)
        return done

    def crash(self, random: Random) -> list[Order]:
        """Simulate a power cut; return the random prefix of pending operations that survives."""
        survivors = self.queue[: random.randint(0, len(self.queue))]
        for order in survivors:
            self.execute(order)
        self.queue.clear()
        self.writing = 0
        return survivors

    def load(self) -> Recovered:
        """Return the state that a server recovers from this disk."""
        return Recovered(
            term=self.term,
            vote=self.vote,
            mark=self.mark,
            entries=Entries(
                self.first,
                tuple(self._terms),
                tuple(self._stamps),
                bytes(self._kinds),
                tuple(self._payloads),
            ),
            base_term=self.base_term,
            server_id=self.server_id,
        )

    def execute(self, order: Order) -> None:
        """Make an operation durable now, ahead of the queue."""
        match order:
            case Persist():
                self.term, self.vote = order.term, order.vote
                if order.reset is not None:
                    self._make_current(order.reset)
                    self._keep_from(order.reset.index + 1, order.reset.term, keep=False)
                if order.entries is not None:
                    self._write(order.entries)
            case Save():
                self.snapshots[order.mark.index] = (order.mark, order.data)
            case Trim():
                if order.mark.index >= self.mark.index:
                    self._make_current(order.mark)
                if order.first >= self.first:
                    self._keep_from(order.first, order.base_term, keep=True)

    def _make_current(self, mark: SnapshotMark) -> None:
        assert mark.index in self.snapshots, "a snapshot is saved before it becomes active"
        self.mark = mark
        for index in [index for index in self.snapshots if index < mark.index]:
            del self.snapshots[index]

    def _keep_from(self, first: Index, base_term: Term, *, keep: bool) -> None:
        gone = first - self.first if keep else len(self._terms)
        for column in (self._terms, self._stamps, self._kinds, self._payloads):
            del column[:gone]
        self.first, self.base_term = first, base_term

    def _write(self, entries: Entries) -> None:
        place = entries.first - self.first
        assert 0 <= place <= len(self._terms), "a log on disk has no gap"
        self._terms[place:] = entries.terms
        self._stamps[place:] = entries.stamps
        self._kinds[place:] = entries.kinds
        self._payloads[place:] = entries.payloads
