"""Resource records, and DNS messages made of them.

Large services have thousands of records, of which a datagram holds a few. dnspython needs a tenth
of a millisecond to build one record. Here a record is a few bytes, encoded once, and a message
takes as many of them as fit.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from random import Random
from typing import Final, TypeAlias

from attrs import field, frozen

HEADER: Final = struct.Struct("!HHHHH")
"""The header after the ID: flags, and the numbers of questions and of records in each section."""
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
PIECE_BYTES: Final = 250
"""The memory that a `Piece` needs in addition to its content."""

Piece: TypeAlias = tuple[bytes, bytes, bytes]
"""An encoded record: its owner, all the rest, and the name at the end of that, if it has one."""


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

    flags: int
    question: bytes
    """The question section; empty if it could not be read."""
    answer: Iterable[Record] = ()
    """The preferred ones first: those at the end are left out if there is no room."""
    authority: tuple[Record, ...] = ()
    options: bytes = b""
    """The OPT record of EDNS; empty if the client does not use EDNS."""


@frozen
class Encoded:
    """A response that lacks only the ID of a query and the order of its answers."""

    head: bytes
    """The header without the ID, and the question."""
    answer: tuple[Piece, ...] = ()
    others: tuple[Piece, ...] = ()
    """The authority section and the additional section."""
    options: bytes = b""
    shuffle: Random | None = None
    """Chooses a new order of the answers each time; `None`: it is fixed."""

    @property
    def size(self) -> int:
        """The memory that it needs, roughly, in bytes."""
        pieces = (*self.answer, *self.others)
        return len(self.head) + sum(PIECE_BYTES + sum(map(len, piece)) for piece in pieces)

    def to_wire(self, id: bytes) -> bytes:
        """Return the message for a query, whose first two bytes are `id`."""
        pieces = list(self.answer)
        if self.shuffle is not None:
            self.shuffle.shuffle(pieces)
        pieces += self.others
        body = bytearray(id + self.head)
        pointers = {b"": (POINTER | QUESTION_OFFSET).to_bytes(2)}
        for owner, rest, target in pieces:
            body += pointers.get(owner, owner)
            body += rest
            if target not in pointers and (at := len(body) - len(target)) <= POINTER_MAX:
                pointers[target] = (POINTER | at).to_bytes(2)
        return bytes(body + self.options)


def encode(
    message: Message, *, size_max: int, truncate: bool = True, shuffle: Random | None = None
) -> Encoded:
    """Return a message with as many answers as fit, each with all of its address records.

    Args:
        message: the response.
        size_max: the size in bytes.
        truncate: set the flag TC if answers were left out, so that the client asks again by TCP.
        shuffle: changes the order of those that fit; `None`: keep it.

    """
    start = QUESTION_OFFSET + len(message.question)
    answer, additional, complete = _truncate_answers(
        message, start, size_max - len(message.options)
    )
    header = HEADER.pack(
        message.flags | (0 if complete or not truncate else TRUNCATED),
        bool(message.question),
        len(answer),
        len(message.authority),
        len(additional) + bool(message.options),
    )
    others = tuple(map(_encode_record, (*message.authority, *additional)))
    head = header + message.question
    return Encoded(head, tuple(map(_encode_record, answer)), others, message.options, shuffle)


def _truncate_answers(
    message: Message, at: int, end: int
) -> tuple[list[Record], list[Record], bool]:
    """Return the answers that fit, their address records, and whether these are all answers."""
    end -= sum(_size(record) for record in message.authority)
    answer: dict[Record, None] = {}
    additional: dict[Record, None] = {}
    for record in message.answer:
        if record in answer:
            continue
        new = [address for address in record.addresses if address not in additional]
        # Their name is the target of this record: a pointer, if it is near enough to the start.
        size = sum(_size(address, pointer=at < POINTER_MAX - 512) for address in new)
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


def _encode_record(record: Record) -> Piece:
    fixed = FIXED.pack(record.kind, INTERNET, record.ttl, len(record.data))
    offset = TARGETS.get(record.kind)
    return record.owner, fixed + record.data, b"" if offset is None else record.data[offset:]
