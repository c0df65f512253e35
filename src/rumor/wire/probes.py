"""A shortcut for the plain pings and acks that are nearly all traffic of an idle member.

It reads and writes the same bytes as the general codec, with a fraction of the work. It covers
sequence numbers of four bytes and short ASCII names, and returns ``None`` for everything else.
"""

from __future__ import annotations

import re
from typing import Final

from rumor.core.messages import Ack, Ping

SEQUENCES: Final = range(1 << 16, 1 << 32)
"""The numbers that CBOR writes as ``1a`` and four bytes."""
SHORT_MAX: Final = 23
"""The longest text whose length is part of its first byte."""
TEXT: Final = 0x60

_NAME = b"|".join(b"%c[ -~]{%d}" % (TEXT + size, size) for size in range(1, SHORT_MAX + 1))
_PING = re.compile(b"(?s)\x82\x85\x00\x1a(?!\0\0)(....)(%s)(%s)\xf6\x80" % (_NAME, _NAME)).fullmatch
_ACK = re.compile(b"(?s)\x82\x85\x02\x1a(?!\0\0)(....)(%s)\xf6\xf4\x80" % _NAME).fullmatch


def read_probe(data: bytes, start: int) -> Ping | Ack | None:
    """Decode the CBOR item of a datagram, if it is a plain ping or ack without gossip items."""
    if found := _PING(data, start):
        return Ping(int.from_bytes(found[1]), found[2][1:].decode(), found[3][1:].decode())
    if found := _ACK(data, start):
        return Ack(int.from_bytes(found[1]), found[2][1:].decode())
    return None


def write_probe(item: object) -> bytes | None:
    """Encode a message, if it is a plain ping or ack."""
    names: tuple[str, ...]
    if type(item) is Ping and item.fingerprint is None:
        data, names, end = b"\x85\x00\x1a", (item.source, item.target), b"\xf6"
    elif type(item) is Ack and item.coordinate is None and not item.relayed:
        data, names, end = b"\x85\x02\x1a", (item.source,), b"\xf6\xf4"
    else:
        return None
    if item.sequence not in SEQUENCES:
        return None
    data += item.sequence.to_bytes(4)
    for name in names:
        text = name.encode()
        if len(text) > SHORT_MAX:
            return None
        data += (TEXT + len(text)).to_bytes() + text
    return data + end
