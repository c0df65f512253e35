"""The format of the session table in a snapshot (see `quorum._machine.sessions`).

    magic · the size of the table, u64 little-endian · the table · the wrapped machine's snapshot

The table is an `Image` in CBOR, in which each record is the list of its fields. Sessions are sorted
by last activity and results by sequence number, so equal tables have equal bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import cbor2
from attrs import asdict, astuple, frozen

from quorum._machine.result_codec import decode
from quorum._machine.state_machine import Results
from quorumkit._net.strict_cbor import STRICT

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
class Row:
    """One session."""

    id: int
    ttl_ms: int
    heard: int
    below: int
    results: tuple[tuple[int, bytes], ...]
    """Sequence number and encoded result, by number."""


@frozen
class Image:
    """The decoded session table."""

    limits: Limits
    clock: int
    rows: tuple[Row, ...]
    """The sessions, least recently active first."""


def pack(image: Image) -> bytes:
    """Encode the table."""
    rows = [(row.id, row.ttl_ms, row.heard, row.below, row.results) for row in image.rows]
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


def unpack(snapshot: bytes) -> tuple[Image, bytes]:
    """Return the table and the bytes after it; raise ValueError if it is invalid."""
    if not snapshot.startswith(MAGIC):
        raise ValueError(
            f"a snapshot with sessions starts with {MAGIC!r}, this one with "
            f"{snapshot[: len(MAGIC)]!r}; it is of another version, or of a machine without "
            f"sessions"
        )
    try:
        end = _HEAD.size + _HEAD.unpack_from(snapshot)[1]
        limits, clock, rows = cbor2.loads(snapshot[_HEAD.size : end], **STRICT)
        sessions = tuple(Row(*fields, tuple(map(tuple, results))) for *fields, results in rows)  # type: ignore[call-arg]
        image = Image(Limits(*limits), clock, sessions)
        _check_table(image)
        _check(pack(image) == snapshot[:end], "the table is not in its one valid encoding")
    except (struct.error, cbor2.CBORDecodeError, TypeError, ValueError) as error:
        raise ValueError(f"{error}: this snapshot is damaged") from None
    return image, snapshot[end:]


def _check_table(image: Image) -> None:
    rows = image.rows
    _check(len(rows) <= image.limits.sessions_max, "there are too many sessions")
    for row in rows:
        _check_row(row, image.limits)
        _check(row.heard <= image.clock <= row.heard + row.ttl_ms, "a session has already expired")
    heard = [row.heard for row in rows]
    _check(heard == sorted(heard), "sessions are not sorted by last activity")
    _check(len({row.id for row in rows}) == len(rows), "two sessions have the same id")


def _check_row(row: Row, limits: Limits) -> None:
    _check(row.id >= 1 and row.below >= 1, "ids and sequence numbers start at 1")
    _check(1 <= row.ttl_ms <= limits.ttl_ms, "a session's TTL exceeds the limit")
    _check(len(row.results) <= limits.window_max, "a session has too many results")
    lowest = row.below
    for number, data in row.results:
        _check(lowest <= number < row.below + limits.window_max, "a result is out of its window")
        is_batch = type(decode(data)) is Results
        _check(is_batch or len(data) <= limits.result_bytes_max, "a result has the wrong length")
        lowest = number + 1


def _check(sound: bool, otherwise: str) -> None:  # noqa: FBT001 - an assertion for outside data
    if not sound:
        raise ValueError(otherwise)
