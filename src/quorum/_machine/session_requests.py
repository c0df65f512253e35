"""The envelope that adds a session ID and a sequence number to a command.

    magic 4s · request u8 · session u64 · sequence u64 · first_unacked u64 · payload

All numbers are little-endian. `first_unacked` acknowledges that the client has received the results
of all its commands with lower sequence numbers. In an OPEN, `sequence` and `first_unacked` are 0,
and the payload is the requested TTL in milliseconds, as u64. Only an OPEN and a COMMAND have a
payload.

The first byte of the magic never occurs in UTF-8 and cannot start a CBOR item. Its last byte is the
format's version. An application's command that starts with the magic must be sent in an envelope.
"""

from __future__ import annotations

import secrets
import struct
from enum import IntEnum
from typing import Final

MAGIC: Final = b"\xffqs\x01"
"""The prefix of an envelope."""

UINT_MAX: Final = (1 << 64) - 1
"""The highest session, sequence number and time to live."""

_HEADER = struct.Struct("<4sBQQQ")
_TTL = struct.Struct("<Q")

HEADER_BYTES: Final = _HEADER.size
"""Bytes that the envelope adds to a command."""


class Request(IntEnum):
    """The type of an envelope, stored in one byte. Never reuse a number."""

    OPEN = 1
    KEEP_ALIVE = 2
    """No client sends this any more, but the logs of 0.10 and earlier contain it."""
    COMMAND = 3
    CLOSE = 4


def new_session_id() -> int:
    """Return the ID for one attempt to open a session.

    A log index would be given out twice after a machine was reverted to a snapshot, and the
    commands of one client would count as repetitions of another's. A seeded generator can repeat
    itself too. And no client can guess this ID to use another's session.
    """
    return 1 + secrets.randbelow(UINT_MAX)


def open_request(session: int, ttl_ms: int = 0) -> bytes:
    """Encode a request to open a session with a `new_session_id`; the TTL 0 means the maximum.

    The answer is (session, ttl_ms, window): the session's ID, its TTL, and how far
    sequence numbers may run ahead of `first_unacked`.
    """
    return _header(Request.OPEN, session, 0, 0) + _TTL.pack(ttl_ms)


def command_request(session: int, sequence: int, first_unacked: int, command: bytes) -> bytes:
    """Encode a command that is applied once, even if it is proposed repeatedly."""
    return _header(Request.COMMAND, session, sequence, first_unacked) + command


def close_request(session: int) -> bytes:
    """Encode a request to close a session. Its result is None, even if the session is gone."""
    return _header(Request.CLOSE, session, 0, 0)


def parse(data: bytes) -> tuple[Request, int, int, int]:
    """Return an envelope's type, session, sequence number and `first_unacked`.

    Raise ValueError if the envelope is malformed or its fields are inconsistent.
    """
    if len(data) < HEADER_BYTES:
        raise ValueError(f"an envelope has {HEADER_BYTES} bytes or more, got {len(data)}")
    magic, kind, session, sequence, first_unacked = _HEADER.unpack_from(data)
    if magic != MAGIC:
        raise ValueError(f"an envelope starts with {MAGIC!r}, got {magic!r}")
    if kind == Request.COMMAND:
        # `first_unacked` cannot exceed `sequence`, because the client still waits for this result.
        if not (session and 1 <= first_unacked <= sequence):
            raise ValueError("a command has a session, and a sequence number not below `below`")
        return Request.COMMAND, session, sequence, first_unacked
    payload = len(data) - HEADER_BYTES
    match kind:
        case Request.OPEN:
            is_valid = payload == _TTL.size and not (sequence or first_unacked)
        case Request.KEEP_ALIVE:
            is_valid = bool(session and not sequence and first_unacked and not payload)
        case Request.CLOSE:
            is_valid = bool(session and not (sequence or first_unacked or payload))
        case _:
            raise ValueError(f"there is no request {kind}")
    if not is_valid:
        raise ValueError(f"the fields of this {Request(kind).name} are inconsistent")
    return Request(kind), session, sequence, first_unacked


def parse_ttl(data: bytes) -> int:
    """Return the TTL in milliseconds of an OPEN request that `parse` has accepted."""
    ttl_ms: int = _TTL.unpack_from(data, HEADER_BYTES)[0]
    return ttl_ms


def without_envelope(payload: bytes) -> bytes:
    """Return the application's command without its envelope, for display."""
    return payload[HEADER_BYTES:] if payload.startswith(MAGIC) else payload


def _header(request: Request, session: int, sequence: int, first_unacked: int) -> bytes:
    return _HEADER.pack(MAGIC, request, session, sequence, first_unacked)
