"""Resource records, and DNS messages made of them.

Large services have thousands of records, of which a datagram holds a few. dnspython needs a tenth
of a millisecond to build one record. Here a record is a few bytes, made once, and a message takes
as many of them as fit.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from random import Random
from typing import Final

from attrs import field, frozen

HEADER: Final = struct.Struct("!HHHHHH")
FIXED: Final = struct.Struct("!HHIH")
"""Type, class, TTL and the length of the data."""
INTERNET: Final = 1
QUESTION_OFFSET: Final = 12
"""Position of the question's name: right after the header."""
POINTER: Final = 0xC000
"""Marks the position of an earlier name in the message (RFC 1035, section 4.1.4)."""
POINTER_MAX: Final = 0x3FFF
TARGETS: Final = {2: 0, 5: 0, 12: 0, 33: 6}
"""Position of the target's name in the data of NS, CNAME, PTR and SRV records."""
TRUNCATED: Final = 0x0200


@frozen
class Record:
    """A resource record of class IN."""

    owner: bytes
    """The name, in wire format; empty: that of the question."""
    kind: int
    ttl: int
    data: bytes
    """The data in wire format, without compressed names."""
    addresses: tuple[Record, ...] = field(default=(), eq=False)
    """Address records of the name that this record points to. They go into the additional
    section, and only together with this record."""


@frozen
class Message:
    """A response, before it is cut to the size of a datagram."""

    id: int
    flags: int
    question: bytes
    """The question section; empty if it could not be read."""
    answer: Iterable[Record] = ()
    """The preferred ones first: those at the end are left out if there is no room."""
    authority: tuple[Record, ...] = ()
    options: bytes = b""
    """The OPT record of EDNS; empty if the client does not use EDNS."""


def to_wire(
    message: Message, *, size_max: int, truncate: bool = True, shuffle: Random | None = None
) -> bytes:
    """Return a message with as many answers as fit, each with all of its address records.

    Args:
        message: the response.
        size_max: the size in bytes.
        truncate: set the flag TC if answers were left out, so that the client asks again by TCP.
        shuffle: change the order of those that fit; `None`: keep it.

    """
    start = QUESTION_OFFSET + len(message.question)
    answer, additional, complete = _fitting(message, start, size_max - len(message.options))
    if shuffle is not None:
        shuffle.shuffle(answer)
    names: dict[bytes, int] = {b"": QUESTION_OFFSET}
    body = bytearray(QUESTION_OFFSET) + message.question
    for record in (*answer, *message.authority, *additional):
        _write(body, record, names)
    body += message.options
    HEADER.pack_into(
        body,
        0,
        message.id,
        message.flags | (0 if complete or not truncate else TRUNCATED),
        bool(message.question),
        len(answer),
        len(message.authority),
        len(additional) + bool(message.options),
    )
    return bytes(body)


def _fitting(message: Message, at: int, end: int) -> tuple[list[Record], list[Record], bool]:
    """Return the answers that fit, their address records, and whether these are all answers."""
    end -= sum(_size(one) for one in message.authority)
    answer: dict[Record, None] = {}
    additional: dict[Record, None] = {}
    for record in message.answer:
        if record in answer:
            continue
        new = [one for one in record.addresses if one not in additional]
        # Their name is the target of this record: a pointer, if it is near enough to the start.
        size = sum(_size(one, pointer=at < POINTER_MAX - 512) for one in new)
        if at + _size(record) + size > end:
            if not answer and at + _size(record) <= end:
                return [record], [], False  # better than no answer at all
            return list(answer), list(additional), False
        at += _size(record)
        end -= size
        answer[record] = None
        additional.update(dict.fromkeys(new))
    return list(answer), list(additional), True


def _size(record: Record, *, pointer: bool = False) -> int:
    name = 2 if pointer or not record.owner else len(record.owner)
    return name + FIXED.size + len(record.data)


def _write(body: bytearray, record: Record, names: dict[bytes, int]) -> None:
    """Append a record; a name that the message has already is replaced by a pointer."""
    known = names.get(record.owner)
    body += record.owner if known is None else (POINTER | known).to_bytes(2)
    body += FIXED.pack(record.kind, INTERNET, record.ttl, len(record.data))
    offset = TARGETS.get(record.kind)
    if offset is not None and len(body) + offset <= POINTER_MAX:
        names.setdefault(record.data[offset:], len(body) + offset)
    body += record.data
