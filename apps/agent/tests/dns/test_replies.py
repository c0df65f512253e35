"""Queries, and the codes and sizes of their responses."""

from __future__ import annotations

import struct
from contextlib import suppress

import dns.flags
import dns.message
import dns.rrset
import pytest
from dns.rcode import Rcode
from hypothesis import given
from hypothesis import strategies as st

from catalog_agent.dns.records import Record, encode
from catalog_agent.dns.replies import (
    Rejected,
    read_query,
    records_of,
    refusal_of,
    response,
    size_max_of,
)


def query(**more) -> dns.message.Message:
    """Return a query for an address."""
    return dns.message.make_query("web.service.consul", "A", id=1, **more)


def reread(message) -> dns.message.Message:
    """Return a response as a client reads it."""
    return dns.message.from_wire(encode(message, size_max=4096).to_wire(b"\0\1"))


@pytest.mark.parametrize(
    ("more", "size_max"),
    [({}, 512), ({"payload": 1232}, 1232), ({"payload": 100}, 512), ({"payload": 65000}, 4096)],
)
def test_the_query_determines_the_size_of_a_datagram(more, size_max):
    """EDNS can raise it, up to a limit."""
    assert size_max == size_max_of(query(**more))


def test_a_response_matches_its_query():
    """Its flags say who answered; EDNS is used only with clients that use it."""
    asked = query(use_edns=0)
    found = reread(
        response(asked, [Record(b"", 1, 5, bytes(4))], authoritative=True, recursion=True)
    )

    assert asked.is_response(found)
    assert found.flags & dns.flags.AA
    assert found.flags & dns.flags.RA
    assert "web.service.consul. 5 IN A 0.0.0.0" == found.answer[0].to_text()
    assert (0, 4096) == (found.edns, found.payload)
    assert reread(response(query())).edns < 0


def test_an_extended_rcode_is_split():
    """Its upper bits are in the OPT record."""
    assert Rcode.BADVERS == reread(response(query(use_edns=0), code=Rcode.BADVERS)).rcode()


def test_unsupported_queries_get_error_rcodes():
    """The name and the type do not matter."""
    assert refusal_of(query()) is None
    assert Rcode.BADVERS == refusal_of(query(use_edns=1))
    assert Rcode.REFUSED == refusal_of(dns.message.make_query("version.bind", "TXT", "CH"))


def test_responses_and_fragments_get_no_response():
    """Two servers would otherwise respond to each other forever."""
    assert read_query(b"") is None
    assert read_query(query().to_wire()[:11]) is None
    assert read_query(dns.message.make_response(query()).to_wire()) is None


def counts(data: bytes, *numbers: int) -> bytes:
    """Return a message with other numbers of records in its header."""
    return data[:4] + struct.pack("!HHHH", *numbers) + data[12:]


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (query().to_wire()[:-3], Rcode.FORMERR),
        (counts(query().to_wire(), 0, 0, 0, 0), Rcode.FORMERR),
        (counts(query().to_wire(), 300, 0, 0, 0), Rcode.FORMERR),
        (counts(query().to_wire(), 1, 0, 0, 300), Rcode.FORMERR),
        (dns.message.from_text("id 1\nopcode STATUS\n").to_wire(), Rcode.NOTIMP),
    ],
    ids=["truncated", "no question", "many questions", "many records", "other opcode"],
)
def test_an_invalid_message_gets_an_error_rcode(data, code):
    """The response has the message's ID, and nothing else."""
    with pytest.raises(Rejected) as caught:
        read_query(data)
    found = dns.message.from_wire(caught.value.response)

    assert (data[:2], code) == (found.id.to_bytes(2), found.rcode())


def test_a_message_with_hundreds_of_questions_is_not_parsed(monkeypatch):
    """Parsing them takes longer than answering a thousand ordinary queries."""
    monkeypatch.setattr(dns.message, "from_wire", None)
    question = query().to_wire()[12:]

    with pytest.raises(Rejected):
        read_query(counts(query().to_wire(), 200, 0, 0, 0) + question * 199)


@given(st.binary(min_size=12, max_size=64))
def test_every_message_is_a_query_or_rejected(data):
    """No other exception leaves the parser."""
    with suppress(Rejected):
        found = read_query(data)
        if found is not None:
            encode(response(found, code=refusal_of(found) or Rcode.NOERROR), size_max=512).to_wire(
                b"\0\1"
            )


def test_records_of_other_servers_are_forwarded():
    """Names in them are complete."""
    sent = dns.rrset.from_text("a.org.", 9, "IN", "MX", "10 mail.a.org.", "20 b.org.")

    found = reread(response(dns.message.make_query("a.org", "MX"), records_of([sent])))

    assert [sent] == found.answer
