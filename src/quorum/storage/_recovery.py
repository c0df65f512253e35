"""Recovers the state from a journal's segments, or reports where they are corrupt. No I/O.

Segments are read in order. The first record of a segment is its *opening*: it names the server that
owns the journal, and repeats the state at the end of the previous segments. It also continues the
chain of records, so a segment that is missing, is truncated or belongs to another journal is
detected. Only the last segment can contain a torn write: for every earlier segment, the
opening of the next one proves which record was its last. `SegmentWriter.resume` erases a torn
write.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from attrs import define, field, frozen

from quorum._core.effects import Persist
from quorum._core.messages import Entries, Index, Members, NodeId
from quorum.errors import CorruptJournal, UnsupportedFormat, WrongDirectory, how_to_rejoin
from quorum.storage._record_bodies import VERSION, Body, SegmentHeader, format_version, unpack_body
from quorum.storage._record_format import (
    ChainEnd,
    Record,
    Tail,
    classify_tail,
    is_unfinished,
    read_record,
)
from quorum.storage._replay import Replay
from quorumkit._net.versions import check_format


@frozen
class Segment:
    """One file of a journal."""

    number: int
    name: str
    data: bytes


@frozen
class SegmentSummary:
    """The facts about a segment that the journal needs after it has read it."""

    number: int
    last: Index
    """The last index of the log when the segment was opened.

    That entry is in an earlier segment.
    """
    size: int
    """Bytes up to the end of the last record."""


@frozen
class LastRecord:
    """The newest record of a journal. After a failed sync or a kill it may not be durable."""

    start: int = 0
    """The record's offset in the last segment."""
    data: bytes = b""
    file_size: int = 0
    """The current size of the last segment's file."""


@define
class Recovery:
    """The result of reading a journal."""

    replay: Replay
    initial_members: Members = field(factory=Members)
    """The members that the cluster was bootstrapped with; none if this server joined later."""
    chain_end: ChainEnd = field(factory=ChainEnd)
    segments: list[SegmentSummary] = field(factory=list)
    last_record: LastRecord = field(factory=LastRecord)
    file_size: int = 0
    """The last segment's file had at least this size when its last record was written."""
    records: int = 0
    dropped: int = 0
    """Bytes of a torn write at the end. It was never acknowledged and is not part of the state."""
    may_be_hot_copy: bool = False
    """True if the only damage could come from copying the last segment while it grew."""


def recover(
    segments: Iterable[Segment],
    *,
    node: NodeId,
    cluster: str,
    directory: str = "DIRECTORY",
    accepts_hot_copy: bool = False,
) -> Recovery:
    """Read a journal from its first existing segment to its last one.

    `directory` appears in the text of errors. Raise `WrongDirectory` if the journal belongs to
    another server, `UnsupportedFormat` if to another release, and `CorruptJournal` if it is
    corrupt. With `accepts_hot_copy`, keep the intact part of a journal that was copied as it grew.
    """
    recovery = Recovery(Replay())
    try:
        _recover(recovery, segments, node=node, cluster=cluster)
    except CorruptJournal as error:
        if recovery.may_be_hot_copy and accepts_hot_copy:
            return recovery
        intact = recovery.replay.metadata.last if recovery.segments else None
        damage = error.file, error.offset, error.what
        advice = advice_for_live_copy(directory, node) if recovery.may_be_hot_copy else ""
        refusal = corrupt(*damage, intact=intact, directory=directory, advice=advice)
        raise refusal from error.__cause__
    return recovery


def readable_runs(segments: Iterable[Segment], *, node: NodeId, cluster: str) -> list[Entries]:
    """Return all entries up to the first corruption, even those that a snapshot has replaced."""
    recovery = Recovery(Replay(keeps_trimmed=True))
    with suppress(CorruptJournal, UnsupportedFormat):
        _recover(recovery, segments, node=node, cluster=cluster)
    return recovery.replay.runs


def advice_for_live_copy(directory: str, node: NodeId) -> str:
    """Return advice for corruption that can result from copying a running server."""
    return (
        f"If this is a file-level copy of a running server, and the best one that is left, make "
        f"it a new cluster with `quorum recover {directory} --members {node} --yes`"
    )


def _recover(
    recovery: Recovery, segments: Iterable[Segment], *, node: NodeId, cluster: str
) -> None:
    last_segment: Segment | None = None
    for segment in segments:
        record, header = _read_segment_header(segment, recovery)
        _check_owner(segment, header, node=node, cluster=cluster)
        if not recovery.segments:
            recovery.replay.metadata = header.metadata
            recovery.initial_members = header.initial_members
        elif header.metadata != recovery.replay.metadata:
            raise corrupt(
                segment.name, 0, "its opening does not match the previous segment's state"
            )
        elif header.initial_members != recovery.initial_members:
            raise corrupt(segment.name, 0, "its cluster was bootstrapped with other members")
        last_index = header.metadata.last
        last = _replay(segment, record, recovery)
        recovery.segments.append(SegmentSummary(segment.number, last_index, last.stop))
        start = last.start
        stop = last.stop
        size = len(segment.data)
        recovery.last_record = LastRecord(start, segment.data[start:stop], size)
        last_segment = segment
    if last_segment is not None:
        _check_tail(last_segment, recovery)


def chained_records(data: bytes, start: int, chain_end: ChainEnd) -> Iterator[Record]:
    """Yield the records of a segment from `start` on, as long as they continue the chain."""
    while (record := read_record(data, start)) is not None and record.continues(chain_end):
        yield record
        start = record.stop
        chain_end = record.chain_end


def corrupt(
    name: str,
    offset: int,
    problem: str,
    *,
    intact: Index | None = None,
    directory: str = "DIRECTORY",
    advice: str = "",
) -> CorruptJournal:
    """Return the error for corruption at this position, saying what is lost and what to do."""
    lost = (
        "It is unknown how much is lost"
        if intact is None
        else f"Entries up to {intact} can be read; later entries and votes are lost on this server"
    )
    steps = ". ".join(filter(None, (how_to_rejoin(directory), advice)))
    error = CorruptJournal(f"{name} is damaged at byte {offset}: {problem}. {lost}. {steps}")
    error.file = name
    error.offset = offset
    error.what = problem
    error.intact = intact
    return error


def check_journal_format(name: str, record: Record) -> None:
    """Raise `UnsupportedFormat` if this record opens a segment of another release's format."""
    check_format(format_version(record.body), VERSION, file=name, error=UnsupportedFormat)


def parse(name: str, record: Record) -> Body:
    """Return the content of a record; raise `CorruptJournal` if it has no valid content."""
    try:
        return unpack_body(record.body)
    except ValueError as error:
        check_journal_format(name, record)
        raise corrupt(name, record.start, str(error)) from error


def _read_segment_header(segment: Segment, recovery: Recovery) -> tuple[Record, SegmentHeader]:
    record = read_record(segment.data, 0)
    if record is None:
        raise corrupt(segment.name, 0, "it does not begin with a whole record")
    header = parse(segment.name, record)
    if not isinstance(header, SegmentHeader):
        raise corrupt(segment.name, 0, "it does not begin with an opening")
    if recovery.segments:
        previous = recovery.segments[-1]
        if segment.number != previous.number + 1:
            raise corrupt(segment.name, 0, f"segment {previous.number + 1} before it is missing")
        if not record.continues(recovery.chain_end):
            raise corrupt(
                segment.name, 0, f"it does not go on where segment {previous.number} ends"
            )
    return record, header


def _check_owner(segment: Segment, header: SegmentHeader, *, node: NodeId, cluster: str) -> None:
    if (header.node, header.cluster) != (node, cluster):
        remedy = "correct the directory or the name"
        if header.cluster == f"{cluster}-copy":
            remedy = f"start a copy with `cluster={header.cluster!r}`, or restore with --replace"
        elif header.node == node:
            remedy += (
                f". A replicated class gives its name to the cluster, so if you have renamed the "
                f"class, keep the cluster's name with the setting `cluster={header.cluster!r}`"
            )
        raise WrongDirectory(
            f"{segment.name} belongs to server {header.node!r} of cluster {header.cluster!r}, "
            f"not to {node!r} of {cluster!r}: {remedy}"
        )


def _replay(segment: Segment, header: Record, recovery: Recovery) -> Record:
    """Replay the records after the header; return the last record of the segment."""
    last = header
    recovery.records += 1
    for record in chained_records(segment.data, header.stop, header.chain_end):
        body = parse(segment.name, record)
        if isinstance(body, SegmentHeader):
            raise corrupt(segment.name, record.start, "an opening in the middle of a segment")
        try:
            for effect in body.effects:
                if isinstance(effect, Persist):
                    recovery.replay.persist(effect)
                else:
                    recovery.replay.trim(effect)
        except ValueError as error:
            raise corrupt(segment.name, record.start, str(error)) from error
        last = record
        recovery.records += 1
    recovery.chain_end = last.chain_end
    recovery.file_size = last.file_size
    return last


def _check_tail(last_segment: Segment, recovery: Recovery) -> None:
    """Check the bytes after the last record of the last segment."""
    stop = recovery.segments[-1].size
    if len(last_segment.data) < recovery.file_size:
        recovery.may_be_hot_copy = True
        problem = (
            f"it had {recovery.file_size} bytes or more; it was cut, or a later file is missing"
        )
        raise corrupt(last_segment.name, len(last_segment.data), problem)
    tail = classify_tail(last_segment.data, stop, recovery.chain_end)
    if tail is Tail.DAMAGED:
        recovery.may_be_hot_copy = is_unfinished(last_segment.data, stop)
        raise corrupt(last_segment.name, stop, tail.value)
    if tail is Tail.TORN:
        recovery.dropped = len(last_segment.data.rstrip(b"\0")) - stop
