"""A server's in-memory log, stored in columns.

Appending a batch costs one `extend` per column, and reading a batch one slice per column. An entry
takes about 25 bytes in addition to its payload.

Entries that a snapshot covers can be dropped (`compact`), and `base_term` remembers the term just
before the first entry, so that the consistency check of AppendEntries still works there. The
configuration of the cluster is a function of the log (§6): the newest `Kind.MEMBERS` entry in it,
committed or not, else the snapshot's. Truncating an entry also reverts its configuration. The
version of the state machine is derived from the log in the same way.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import pairwise

from attrs import define, field

from quorum._core.messages import (
    Entries,
    Index,
    Kind,
    Members,
    SnapshotMark,
    Term,
    message_bytes,
    read_version,
)


@define(init=False)
class Log:
    """Entries `first` to `last_index`, and the snapshot that replaces what came before."""

    mark: SnapshotMark
    """The current snapshot; the log has all entries that follow the snapshot."""
    first: Index
    base_term: Term
    """The term of the entry at `first - 1`."""
    last_index: Index
    members: Members = field(init=False)
    """The active configuration: the newest in the log, "whether committed or not" (§6)."""
    _terms: list[Term] = field(repr=False)
    _stamps: list[int] = field(repr=False)
    _kinds: bytearray = field(repr=False)
    _payloads: list[bytes] = field(repr=False)
    _members: list[tuple[Index, Members]]
    """Configurations by index, oldest first; never empty."""
    _versions: list[tuple[Index, int]]
    """Versions of the state machine by index, oldest first."""

    def __init__(self, mark: SnapshotMark, entries: Entries, base_term: Term) -> None:
        assert entries.first <= mark.index + 1, "no gap between the snapshot and the log"
        self.first = entries.first
        self.base_term = base_term
        self.last_index = entries.first - 1
        self.mark = mark
        self._terms = []
        self._stamps = []
        self._kinds = bytearray()
        self._payloads = []
        self._members = [(mark.members_index, mark.members)]
        self.members = mark.members
        self._versions = [(mark.index, mark.version)]
        self.append(entries)

    @property
    def last_term(self) -> Term:
        """The term of the last entry, 0 for an empty log that never had any."""
        return self._terms[-1] if self._terms else self.base_term

    @property
    def last_stamp(self) -> int:
        """Cluster time of the last entry, in milliseconds."""
        return self._stamps[-1] if self._stamps else self.mark.stamp

    @property
    def members_index(self) -> Index:
        """The log index of the current configuration."""
        return self._members[-1][0]

    @property
    def members_before(self) -> Members:
        """The previous configuration, or the current one if the log has only one."""
        return self._members[-2:][0][1]

    @property
    def version(self) -> int:
        """The newest version of the state machine that is in the log, committed or not."""
        return self._versions[-1][1]

    def members_at(self, index: Index) -> Members:
        """Return the configuration at `index`, or the oldest one that is still known."""
        return next((it for at, it in reversed(self._members) if at <= index), self.mark.members)

    def version_at(self, index: Index) -> int:
        """Return the state machine version for the entries after `index`."""
        return next(version for at, version in reversed(self._versions) if at <= index)

    @property
    def is_bootstrapped(self) -> bool:
        """True if the log proves that its first configuration was committed.

        Leaders append nothing but configurations before that (see `extensions.identity`).
        """
        return self.mark.index > 0 or any(kind != Kind.MEMBERS for kind in self._kinds)

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the entry at `index`, or None if it is outside the log."""
        position = index - self.first
        if position >= 0:
            return self._terms[position] if index <= self.last_index else None
        return self.base_term if position == -1 else None

    def mark_at(self, index: Index) -> SnapshotMark:
        """Return the metadata for a snapshot up to `index`."""
        if index == self.mark.index:
            return self.mark
        term = self.term_at(index)
        assert term is not None, "a snapshot is taken of entries that the log still has"
        at, members = next(pair for pair in reversed(self._members) if pair[0] <= index)
        stamp = self._stamps[index - self.first]
        version = self.version_at(index)
        return SnapshotMark(index, term, stamp, members, at, version)

    def append(self, entries: Entries) -> None:
        """Append a batch that starts right after the last entry."""
        assert entries.first == self.last_index + 1, "a batch continues the log"
        self._terms.extend(entries.terms)
        self._stamps.extend(entries.stamps)
        self._kinds.extend(entries.kinds)
        self._payloads.extend(entries.payloads)
        self.last_index += len(entries.terms)
        if not entries.only_commands():
            for index, payload in entries.of_kind(Kind.MEMBERS):
                if index > self.mark.index:
                    self.members = Members.from_bytes(payload)
                    self._members.append((index, self.members))
            for index, payload in entries.of_kind(Kind.VERSION):
                if index > self.mark.index:
                    self._versions.append((index, read_version(payload)))

    def truncate(self, start: Index) -> None:
        """Drop the entry at `start` and all that follow it."""
        assert start > self.mark.index, "what a snapshot covers was committed"
        position = start - self.first
        for column in (self._terms, self._stamps, self._kinds, self._payloads):
            del column[position:]
        self.last_index = start - 1
        for newest in (self._members, self._versions):
            while newest[-1][0] >= start:
                newest.pop()
        self.members = self._members[-1][1]

    def slice(self, start: Index, stop: Index) -> Entries:
        """Return the batch from `start` up to, not including, `stop`."""
        low = start - self.first
        high = stop - self.first
        assert 0 <= low <= high <= len(self._terms), "a slice lies inside the log"
        return Entries(
            start,
            tuple(self._terms[low:high]),
            tuple(self._stamps[low:high]),
            bytes(self._kinds[low:high]),
            tuple(self._payloads[low:high]),
        )

    def size(self, start: Index, stop: Index) -> int:
        """Return the payload bytes from `start` up to, not including, `stop`."""
        return sum(map(len, self._payloads[start - self.first : stop - self.first]))

    def batch_stop(self, start: Index, entries_max: int, bytes_max: int) -> Index:
        """Return the end of a batch from `start` within both limits, or of one entry."""
        stop = min(self.last_index + 1, start + entries_max)
        while stop - start > 1 and message_bytes(stop - start, self.size(start, stop)) > bytes_max:
            stop = start + (stop - start) // 2
        return stop

    def last_matching_index(self, entries: Entries) -> Index:
        """Return the last index up to which this log matches the batch (Log Matching).

        The result is `entries.first - 1` if even the first entry differs or is missing.
        """
        if entries.first > self.last_index:
            return entries.first - 1
        low = entries.first - self.first
        mine = self._terms[low : low + len(entries.terms)]
        theirs = list(entries.terms)
        if mine == theirs[: len(mine)]:
            return entries.first - 1 + len(mine)
        same = next(k for k, (a, b) in enumerate(zip(mine, theirs, strict=False)) if a != b)
        return entries.first - 1 + same

    def last_index_up_to_term(self, index: Index, term: Term) -> Index:
        """Return the highest index, at most `index`, whose term is at most `term`.

        Terms never decrease along a log, so no entry of a higher term can match the other log. This
        skips a whole term in one round trip (§5.3).
        """
        if index < self.first:
            return index  # the entry was compacted, so its term is unknown
        stop = min(index, self.last_index) + 1 - self.first
        return self.first - 1 + bisect_right(self._terms, term, 0, stop)

    def compact(self, mark: SnapshotMark, keep: int) -> None:
        """Adopt a local snapshot, and drop the entries that it covers except the last `keep`."""
        assert self.mark.index <= mark.index <= self.last_index, "a snapshot covers our entries"
        first = max(self.first, mark.index + 1 - keep)
        base_term = self.term_at(first - 1)
        assert base_term is not None
        drop = first - self.first
        for column in (self._terms, self._stamps, self._kinds, self._payloads):
            del column[:drop]
        self.first = first
        self.base_term = base_term
        self.mark = mark
        newer = [pair for pair in self._members if pair[0] > mark.index]
        self._members = [(mark.members_index, mark.members), *newer]
        self.members = self._members[-1][1]
        later = [pair for pair in self._versions if pair[0] > mark.index]
        self._versions = [(mark.index, mark.version), *later]

    def reset(self, mark: SnapshotMark) -> None:
        """Discard everything in favour of a snapshot that the leader sent (Figure 13, step 7)."""
        self.__init__(mark, Entries(mark.index + 1), mark.term)  # type: ignore[misc]

    def check(self) -> None:
        """Assert what must hold between calls; for tests and simulations."""
        length = self.last_index - self.first + 1
        assert length == len(self._terms) == len(self._stamps) == len(self._kinds)
        assert length == len(self._payloads)
        assert self.first <= self.mark.index + 1 <= self.last_index + 1
        assert all(a <= b for a, b in pairwise([self.base_term, *self._terms])), "terms never fall"
        assert all(a[0] < b[0] for a, b in pairwise(self._members))
        assert self.members == self._members[-1][1]
        assert self._versions[0] == (self.mark.index, self.mark.version)
        assert all(a[0] < b[0] for a, b in pairwise(self._versions))
