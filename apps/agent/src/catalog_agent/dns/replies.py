"""DNS query parsing, response codes and response sizes.

A name that does not exist gets NXDOMAIN. One that exists without records of the requested type gets
NOERROR and no answer (NODATA). Both responses include the zone's SOA record (RFC 2308, section 2).

Queries with several questions and messages with many records are handled from the header alone,
because parsing them would cost more than answering an ordinary query.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

import dns.exception
import dns.flags
import dns.message
import dns.opcode
import dns.rdataclass
import dns.rrset
from dns.rcode import Rcode

from catalog_agent.dns.records import Message, Record

UDP_BYTES_MIN: Final = 512
UDP_BYTES_MAX: Final = 4096
"""Size of a datagram, whatever the client accepts: larger ones are fragmented, and often lost."""
TCP_BYTES_MAX: Final = 65535
HEADER: Final = struct.Struct("!HHHHHH")
RECORDS_MAX: Final = 4
"""Records in a query in addition to its question: one for EDNS, one for a signature."""
KEPT_FLAGS: Final = dns.flags.RD | dns.flags.CD
OPT: Final = 41


class Rejected(Exception):
    """A query that is not answered; the response has only a code."""

    def __init__(self, response: bytes) -> None:
        super().__init__()
        self.response = response


def read_query(data: bytes) -> dns.message.Message | None:
    """Return a query.

    `None`: the message must not get a response, because it is incomplete or a response itself. Two
    servers that answer each other's responses would never stop.

    Raises:
        Rejected: the query is not valid or not supported.

    """
    if len(data) < HEADER.size:
        return None
    number, flags, questions, *records = HEADER.unpack_from(data)
    if flags & dns.flags.QR:
        return None
    if dns.opcode.from_flags(flags) != dns.opcode.QUERY:
        raise _rejected(number, flags, Rcode.NOTIMP)
    if questions != 1 or sum(records) > RECORDS_MAX:
        raise _rejected(number, flags, Rcode.FORMERR)
    try:
        query = dns.message.from_wire(data, ignore_trailing=True)
    except (dns.exception.DNSException, ValueError, KeyError):
        raise _rejected(number, flags, Rcode.FORMERR) from None
    if not query.question:
        raise _rejected(number, flags, Rcode.FORMERR)
    return query


def _rejected(number: int, flags: int, code: Rcode) -> Rejected:
    kept = flags & (KEPT_FLAGS | 0x7800)  # with the operation code
    return Rejected(HEADER.pack(number, dns.flags.QR | kept | code, 0, 0, 0, 0))


def size_max_of(query: dns.message.Message) -> int:
    """Return the size that a datagram with the response may have (RFC 6891, section 6.2.3)."""
    if query.edns < 0:
        return UDP_BYTES_MIN
    return min(max(query.payload, UDP_BYTES_MIN), UDP_BYTES_MAX)


def response(
    query: dns.message.Message,
    answer: Iterable[Record] = (),
    *,
    code: Rcode = Rcode.NOERROR,
    authority: Iterable[Record] = (),
    authoritative: bool = False,
    recursion: bool = False,
) -> Message:
    """Return the response to a query.

    Args:
        query: the query.
        answer: the records that were found.
        code: the response code.
        authority: the records of the authority section.
        authoritative: whether the name belongs to the registry's domain.
        recursion: whether the server also resolves names of other domains.

    """
    question = query.question[0]
    name = question.name.to_wire()
    assert name is not None, "without a file the name is returned"
    flags = dns.flags.QR | (query.flags & KEPT_FLAGS) | (code & 0xF)
    flags |= dns.flags.AA if authoritative else 0
    flags |= dns.flags.RA if recursion else 0
    options = b""
    if query.edns >= 0:
        extended = (code >> 4) << 24 | (query.ednsflags & dns.flags.DO)
        options = b"\0" + struct.pack("!HHIH", OPT, UDP_BYTES_MAX, extended, 0)
    return Message(
        flags,
        name + struct.pack("!HH", question.rdtype, question.rdclass),
        answer,
        tuple(authority),
        options,
    )


def refusal_of(query: dns.message.Message) -> Rcode | None:
    """Return the code for a query that is valid, but not supported; `None`: it is supported."""
    if query.edns > 0:
        return Rcode.BADVERS
    if query.question[0].rdclass not in (dns.rdataclass.IN, dns.rdataclass.ANY):
        return Rcode.REFUSED
    return None


def records_of(sets: Iterable[dns.rrset.RRset]) -> list[Record]:
    """Return the records that another server sent."""
    found = []
    for rrset in sets:
        owner = rrset.name.to_wire()
        assert owner is not None, "without a file the name is returned"
        for data in rrset:
            wire = data.to_wire()
            assert wire is not None, "as above"
            found.append(Record(owner, rrset.rdtype, rrset.ttl, wire))
    return found
