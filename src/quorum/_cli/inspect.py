"""Describe a server's data directory: `quorum inspect DIRECTORY`. Changes nothing.

Prints the journal segments, the snapshots, the state that a restart would recover, and any
corruption. `--records` also lists every record. If the server is running, its last record may
appear torn because it is still being written. The SQLite files in `state/` can be checked only by a
server.

    quorum inspect DIRECTORY --calls            the calls in the last 20 entries that have any
    quorum inspect DIRECTORY --calls 100        in the last 100
    quorum inspect DIRECTORY --calls 500:520    in a range of indexes; either end may be omitted

Each call has its entry's index, the cluster time in seconds, the command and its stored arguments.
The last entries may be uncommitted. Callers' tokens are omitted, and so are strings under a name
that contains "token", "secret" or "password", and binary values of more than 256 bytes.

The exit status is 0 if the files are intact, 1 if they are not, and 2 if the directory cannot be
read.
"""

from __future__ import annotations

import re
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Generator, Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any, Final

from quorum._cli.options import journal_directory
from quorum._core.effects import Persist, Trim
from quorum._core.messages import Entry, Kind
from quorum._machine.session_requests import MAGIC, Request
from quorum._objects.as_json import to_json
from quorum._objects.logged_calls import calls_in
from quorum._objects.replicated_object import NEW_LIBRARY_VERSION
from quorum.errors import CorruptJournal, UnsupportedFormat
from quorum.storage._disk import Disk, RealDisk, Source
from quorum.storage._journal_files import STATE_FOLDER, first_segment_header, read_segments
from quorum.storage._record_bodies import SegmentHeader, unpack_body
from quorum.storage._record_format import ChainEnd, Record, classify_tail, read_record
from quorum.storage._recovery import (
    Segment,
    chained_records,
    check_journal_format,
    readable_runs,
    recover,
)
from quorum.storage._replay import LogMetadata
from quorum.storage._snapshot_file import (
    check_snapshot,
    check_snapshot_format,
    parse_snapshot_name,
    snapshot_name,
)

LAST_ENTRIES: Final = 20

SHOWN_BYTES_MAX: Final = 256
"""Longer binary values are not shown. They may be a backup that contains tokens."""

_SECRET_NAME: Final = re.compile("token|secret|password", re.IGNORECASE)


def describe(directory: Path, *, disk: Disk, each_record: bool = False) -> Iterator[str]:
    """Yield lines about a data directory; the last begins with "ok", "damaged" or "refused"."""
    try:
        yield from _describe_files(directory, disk=disk, each_record=each_record)
    except UnsupportedFormat as error:
        yield f"refused: {error}"


def _describe_files(directory: Path, *, disk: Disk, each_record: bool) -> Iterator[str]:
    names = disk.names(directory)
    owner: SegmentHeader | None = None
    for segment in read_segments(disk, directory):
        header = yield from _describe_segment(segment, each_record=each_record)
        owner = owner or header
    is_intact: dict[str, bool] = {}
    for name in names:
        if parse_snapshot_name(name) is not None:
            is_intact[name] = yield from _describe_snapshot(name, disk.open(directory / name))
    if owner is None and not is_intact and not any(read_segments(disk, directory)):
        yield f"refused: {directory} has no journal, so it is not the directory of a server yet"
        return
    if owner is None:
        yield "damaged: no segment opens the journal"
        return
    try:
        recovery = recover(read_segments(disk, directory), node=owner.node, cluster=owner.cluster)
        recovered = recovery.replay.recovered()
    except (CorruptJournal, ValueError) as error:
        yield f"damaged: {error}"
        return
    metadata = recovery.replay.metadata
    if metadata.mark.index > 0 and not is_intact.get(name := snapshot_name(metadata.mark)):
        problem = "not intact" if name in names else "missing"
        yield f"damaged: {name}, which is active, is {problem}"
        return
    yield f"server {owner.node!r} of cluster {owner.cluster!r}: {_describe_metadata(metadata)}"
    if recovery.dropped:
        yield f"a torn write of {recovery.dropped} bytes at the end is ignored"
    verdict = f"ok: {recovery.records} records, {len(recovered.entries)} entries"
    if STATE_FOLDER in disk.names(directory):
        verdict += f" in the journal; {STATE_FOLDER}/ is not checked, which only its server can do"
    yield verdict


def _describe_segment(
    segment: Segment, *, each_record: bool
) -> Generator[str, None, SegmentHeader | None]:
    """Yield lines about a segment, and return its header, if it has one."""
    data = segment.data
    first = read_record(data, 0)
    if first is None:
        yield f"{segment.name}: {len(data)} bytes, does not begin with a whole record"
        return None
    check_journal_format(segment.name, first)
    start = ChainEnd(first.chain_end.sequence - 1, first.previous)
    records = list(chained_records(data, 0, start))
    last = records[-1]
    tail = classify_tail(data, last.stop, last.chain_end)
    yield (
        f"{segment.name}: {len(data)} bytes, records {first.chain_end.sequence} to "
        f"{last.chain_end.sequence} in {last.stop} bytes, then {tail.value}"
    )
    header = None
    for record in records:
        description, header = _describe_record(record, header)
        if each_record:
            yield f"  at {record.start}, {len(record.body)} bytes: {description}"
    return header


def _describe_record(
    record: Record, header: SegmentHeader | None
) -> tuple[str, SegmentHeader | None]:
    try:
        body = unpack_body(record.body)
    except ValueError as error:
        return f"invalid: {error}", header
    if isinstance(body, SegmentHeader):
        return f"opening of {body.node!r}, {_describe_metadata(body.metadata)}", header or body
    return "; ".join(map(_describe_effect, body.effects)), header


def _describe_effect(effect: Persist | Trim) -> str:
    if isinstance(effect, Trim):
        return f"trim to {effect.first}, active snapshot {effect.mark.index}"
    if effect.reset is not None:
        return f"reset to snapshot {effect.reset.index} of term {effect.reset.term}"
    if effect.entries:
        run = effect.entries
        size = sum(map(len, run.payloads))
        return f"entries {run.first} to {run.last}, terms up to {run.terms[-1]}, {size} bytes"
    return f"term {effect.term}, vote {effect.vote or 'none'}"


def _describe_metadata(metadata: LogMetadata) -> str:
    log = (
        f"log {metadata.first} to {metadata.last}"
        if metadata.last >= metadata.first
        else "empty log"
    )
    voters = ", ".join(metadata.mark.members.voters)
    return (
        f"term {metadata.term}, vote {metadata.vote or 'none'}, {log}, "
        f"active snapshot {metadata.mark.index}, whose voters were {voters}"
    )


def _describe_snapshot(name: str, source: Source) -> Generator[str, None, bool]:
    """Yield a line about a snapshot, and return whether it is intact."""
    try:
        check_snapshot_format(name, source)
        found = check_snapshot(source)
    except ValueError as error:
        yield f"{name}: damaged: {error}"
        return False
    finally:
        source.close()
    yield f"{name}: {found.size} bytes, voters {', '.join(found.mark.members.voters)}"
    return True


def look(directory: Path, *, each_record: bool = False) -> list[str]:
    """Return the lines about a directory. Start again if a running server has deleted files."""
    disk = RealDisk()
    while True:
        names = disk.names(directory)
        try:
            lines = list(describe(directory, disk=disk, each_record=each_record))
        except FileNotFoundError as error:
            lines = [f"damaged: {error}"]
        if lines[-1].startswith("ok") or names == disk.names(directory):
            return lines


def _logged_calls(directory: Path, wanted: int | range) -> list[dict[str, Any]]:
    """Return the calls in a range of entries, or in this many of the last entries with calls."""
    if (owner := first_segment_header(disk := RealDisk(), directory)) is None:
        return []
    runs = readable_runs(read_segments(disk, directory), node=owner.node, cluster=owner.cluster)
    newest_first = (entry for run in reversed(runs) for entry in reversed(list(run)))
    if isinstance(wanted, range):
        found = [_describe_calls(entry) for entry in newest_first if entry.index in wanted]
    else:
        found = list(islice(filter(None, map(_describe_calls, newest_first)), wanted))
    return [call for calls in reversed(found) for call in calls]


def _describe_calls(entry: Entry) -> list[dict[str, Any]]:
    payload = entry.payload
    is_bookkeeping = payload.startswith(MAGIC) and payload[len(MAGIC)] != Request.COMMAND
    if entry.kind != Kind.COMMAND or is_bookkeeping:
        return []
    position = {"index": entry.index, "time": entry.stamp / 1000}
    return [
        {**position, "command": name, "arguments": _redact(arguments)}
        for name, arguments in calls_in(payload) or [("<opaque>", {"bytes": len(payload)})]
        if name != NEW_LIBRARY_VERSION
    ]


def _redact(value: Any, *, is_secret: bool = False) -> Any:
    if isinstance(value, Mapping):
        return {
            key: _redact(part, is_secret=is_secret or bool(_SECRET_NAME.search(str(key))))
            for key, part in value.items()
        }
    if isinstance(value, list):
        return [_redact(part, is_secret=is_secret) for part in value]
    if isinstance(value, bytes) and len(value) > SHOWN_BYTES_MAX:
        return f"<{len(value)} bytes>"
    return "<hidden>" if is_secret and not isinstance(value, int | None) else value


def _format_call(call: dict[str, Any]) -> str:
    arguments = ", ".join(f"{name}={value!r}" for name, value in call["arguments"].items())
    return f"{call['index']}  {call['time']:.3f} s  {call['command']}({arguments})"


def count_or_range(text: str) -> int | range:
    """Parse the value of `--calls`. A range includes both ends."""
    first, colon, last = text.partition(":")
    return range(int(first or 0), int(last or sys.maxsize) + 1) if colon else abs(int(text))


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    parser.add_argument("data_dir", type=journal_directory, help="a server's data directory")
    parser.add_argument("--records", action="store_true", help="print every record")
    text = "print the calls in the last N entries, or in FIRST:LAST"
    parser.add_argument(
        "--calls", nargs="?", const=LAST_ENTRIES, type=count_or_range, metavar="N", help=text
    )
    parser.add_argument("--json", action="store_true", help="print the calls as a JSON list")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    write = sys.stdout.write
    wanted = options.calls or (LAST_ENTRIES if options.json else 0)
    try:
        lines = look(options.data_dir, each_record=options.records)
        calls = _logged_calls(options.data_dir, wanted) if wanted else []
    except OSError as error:
        write(f"{options.data_dir} cannot be read: {error.strerror}\n")
        return 2
    verdict = lines[-1]
    if wanted:
        lines = [to_json(calls).decode()] if options.json else list(map(_format_call, calls))
    for line in lines:
        write(f"{line}\n")
    if wanted:
        sys.stderr.write(f"{verdict}\n")
    return 0 if verdict.startswith("ok") else 1
