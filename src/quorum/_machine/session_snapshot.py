"""The format of the session table in a snapshot (see `quorum._machine.sessions`).

    magic · the size of the table, u64 little-endian · the table · the wrapped machine's snapshot

The table is a `SessionTable` in CBOR, in which each record is the list of its fields. Sessions are
sorted by last activity and results by sequence number, so equal tables have equal bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import cbor2
from attrs import asdict, astuple, frozen

from quorum._machine.result_codec import decode
from quorum._machine.state_machine import Results
from quorumkit._net.strict_cbor import load_strict

MAGIC: Final = b"quorum.sessions/3\n"
"""The prefix of a snapshot with sessions; it identifies the format and its version."""

_HEAD: Final = struct.Struct(f"<{len(MAGIC)}sQ")


@frozen
class Limits:
    """The limits of `Sessions`, which documents them."""

    sessions_max: int
    window_max: int
    ttl_ms: int
    result_bytes_max: int

    def named(self) -> dict[str, int]:
        """The limits by name."""
        return asdict(self)


@frozen
class SessionRow:
    """One session."""

    id: int
    ttl_ms: int
    last_contact: int
    first_unacked: int
    results: tuple[tuple[int, bytes], ...]
    """Sequence number and encoded result, by number."""


@frozen
class SessionTable:
    """The decoded session table."""

    limits: Limits
    clock: int
    rows: tuple[SessionRow, ...]
    """The sessions, least recently active first."""


def pack(image: SessionTable) -> bytes:
    """Encode the table."""
    rows = [
        (row.id, row.ttl_ms, row.last_contact, row.first_unacked, row.results) for row in image.rows
    ]
    table = cbor2.dumps((astuple(image.limits), image.clock, rows))
    return _HEAD.pack(MAGIC, len(table)) + table


def take_table(chunks: Iterator[bytes]) -> bytes:
    """Consume and return the leading chunks of a snapshot that contain the session table.

    The rest is left in the iterator. Invalid data is returned too, and `unpack` rejects it.
    """
    data = bytearray()
    for chunk in chunks:
        data += chunk
        if len(data) < _HEAD.size:
            continue
        if not data.startswith(MAGIC) or len(data) >= _HEAD.size + _HEAD.unpack_from(data)[1]:
            break
    return bytes(data)


def wrapped_offset(head: bytes) -> int:
    """Return where the wrapped machine's snapshot begins, given the first bytes of the whole."""
    has_table = head.startswith(MAGIC) and len(head) >= _HEAD.size
    return _HEAD.size + int(_HEAD.unpack_from(head)[1]) if has_table else 0


def unpack(snapshot: bytes) -> tuple[SessionTable, bytes]:
    """Return the table and the bytes after it; raise ValueError if it is invalid."""
    if not snapshot.startswith(MAGIC):
        raise ValueError(
            f"a snapshot with sessions starts with {MAGIC!r}, this one with "
            f"{snapshot[: len(MAGIC)]!r}; it is of another version, or of a machine without "
            f"sessions"
        )
    try:
        end = _HEAD.size + _HEAD.unpack_from(snapshot)[1]
        limits, clock, rows = load_strict(snapshot[_HEAD.size : end])
        sessions = tuple(
            SessionRow(*fields, tuple(map(tuple, results)))  # type: ignore[call-arg]
            for *fields, results in rows
        )
        session_table = SessionTable(Limits(*limits), clock, sessions)
        _check_table(session_table)
        _check(pack(session_table) == snapshot[:end], "the table is not in its one valid encoding")
    except (struct.error, cbor2.CBORDecodeError, TypeError, ValueError) as error:
        raise ValueError(f"{error}: this snapshot is damaged") from None
    return session_table, snapshot[end:]


def _check_table(session_table: SessionTable) -> None:
    rows = session_table.rows
    _check(len(rows) <= session_table.limits.sessions_max, "there are too many sessions")
    for row in rows:
        _check_row(row, session_table.limits)
        _check(
            row.last_contact <= session_table.clock <= row.last_contact + row.ttl_ms,
            "a session has already expired",
        )
    last_contact = [row.last_contact for row in rows]
    _check(last_contact == sorted(last_contact), "sessions are not sorted by last activity")
    _check(len({row.id for row in rows}) == len(rows), "two sessions have the same id")


def _check_row(row: SessionRow, limits: Limits) -> None:
    _check(row.id >= 1 and row.first_unacked >= 1, "ids and sequence numbers start at 1")
    _check(1 <= row.ttl_ms <= limits.ttl_ms, "a session's TTL exceeds the limit")
    _check(len(row.results) <= limits.window_max, "a session has too many results")
    lowest = row.first_unacked
    for number, data in row.results:
        _check(
            lowest <= number < row.first_unacked + limits.window_max,
            "a result is out of its window",
        )
        is_batch = type(decode(data)) is Results
        _check(is_batch or len(data) <= limits.result_bytes_max, "a result has the wrong length")
        lowest = number + 1


def _check(is_valid: bool, message: str) -> None:  # noqa: FBT001 - an assertion for outside data
    if not is_valid:
        raise ValueError(message)
