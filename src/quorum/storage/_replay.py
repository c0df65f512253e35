"""Replays `Persist` and `Trim` effects to compute the state that a storage recovers.

The journal uses this for recovery, and the memory storage for all its state. The log is kept as the
runs that were written, so an append takes constant time; `recovered` joins them.
"""

from __future__ import annotations

from itertools import chain

from attrs import define, field

from quorum._core.effects import Persist, Trim
from quorum._core.events import Recovered
from quorum._core.messages import Entries, Index, NodeId, ServerId, SnapshotMark, Term


@define
class LogMetadata:
    """A storage's state without the entries: hard state, active snapshot, bounds of the log."""

    term: Term = 0
    vote: NodeId | None = None
    mark: SnapshotMark = field(factory=SnapshotMark)
    first: Index = 1
    """The first index of the log."""
    base_term: Term = 0
    """The term of the entry before `first`."""
    last: Index = 0
    """The last index of the log; `first - 1` if it is empty."""
    server_id: ServerId = ""
    """Identifies the storage; it never changes."""

    def persist(self, effect: Persist) -> None:
        """Apply one write: hard state, then a reset, then entries that replace what they overlap.

        Raise ValueError, and change nothing, if the entries would leave a gap in the log.
        """
        first = self.first
        last = self.last
        entries = effect.entries
        if effect.reset is not None:
            first = effect.reset.index + 1
            last = effect.reset.index
        if entries and not first <= entries.first <= last + 1:
            raise ValueError(f"entries from {entries.first} on do not fit a log {first} to {last}")
        self.term = effect.term
        self.vote = effect.vote
        self.first = first
        self.last = last
        if effect.reset is not None:
            self.mark = effect.reset
            self.base_term = effect.reset.term
        if entries:
            self.last = entries.last

    def is_obsolete(self, effect: Trim) -> bool:
        """Return True if a newer snapshot has made this trim obsolete."""
        return effect.mark.index < self.mark.index or effect.first < self.first

    def trim(self, effect: Trim) -> None:
        """Make a snapshot current, and drop the log before `order.first`."""
        self.mark = effect.mark
        self.first = effect.first
        self.base_term = effect.base_term
        self.last = max(self.last, self.first - 1)


@define
class Replay:
    """Builds `Recovered` from the writes, in the order in which they became durable."""

    metadata: LogMetadata = field(factory=LogMetadata)
    runs: list[Entries] = field(factory=list)
    keeps_trimmed: bool = False

    def persist(self, effect: Persist) -> None:
        """See `LogMetadata.persist`."""
        self.metadata.persist(effect)
        if effect.reset is not None:
            self.runs.clear()
        if effect.entries:
            self._append(effect.entries)

    def _append(self, entries: Entries) -> None:
        runs = self.runs
        while runs and runs[-1].first >= entries.first:
            runs.pop()
        if runs and runs[-1].last >= entries.first:
            runs[-1] = runs[-1].slice(runs[-1].first, entries.first)
        columns = entries.terms, entries.stamps, entries.kinds, entries.payloads
        runs.append(Entries(entries.first, *columns))  # drop the packed bytes to save memory

    def trim(self, effect: Trim) -> None:
        """See `LogMetadata.trim`; an obsolete trim changes nothing."""
        if self.metadata.is_obsolete(effect):
            return
        self.metadata.trim(effect)
        if self.keeps_trimmed:
            return
        runs = self.runs
        del runs[: sum(run.last < effect.first for run in runs)]
        if runs and runs[0].first < effect.first:
            runs[0] = runs[0].slice(effect.first, runs[0].last + 1)

    def recovered(self) -> Recovered:
        """Return the recovered state; raise ValueError if the log has a gap."""
        metadata = self.metadata
        runs = self.runs
        expected = metadata.first
        for run in runs:
            if run.first != expected:
                raise ValueError(f"entry {expected} is missing; the log goes on at {run.first}")
            expected = run.last + 1
        if expected != metadata.last + 1 or metadata.first > metadata.mark.index + 1:
            raise ValueError(
                f"the log holds {metadata.first} to {expected - 1}, which does not join the "
                f"snapshot at {metadata.mark.index} to the last entry, {metadata.last}"
            )
        entries = Entries(
            metadata.first,
            tuple(chain.from_iterable([run.terms for run in runs])),
            tuple(chain.from_iterable([run.stamps for run in runs])),
            b"".join([run.kinds for run in runs]),
            tuple(chain.from_iterable([run.payloads for run in runs])),
        )
        return Recovered(
            metadata.term,
            metadata.vote,
            metadata.mark,
            entries,
            metadata.base_term,
            metadata.server_id,
        )
