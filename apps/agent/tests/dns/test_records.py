"""Messages made of records, cut to the size of a datagram."""

from __future__ import annotations

import struct
from random import Random

import dns.flags
import dns.message
import pytest
from dns.rdatatype import RdataType
from hypothesis import given
from hypothesis import strategies as st

from catalog_agent.dns.records import Message, Record, encode

NAME = b"\3web\7service\6consul\0"
QUESTION = NAME + b"\0\x21\0\1"


def srv(number: int, target: bytes = b"") -> Record:
    """Return an SRV record with the address of its target."""
    target = target or b"\5n%04d\4node\6consul\0" % number
    address = Record(target, RdataType.A, 0, number.to_bytes(4))
    return Record(b"", RdataType.SRV, 0, struct.pack("!HHH", 1, 1, 80) + target, (address,))


def read(data: bytes) -> dns.message.Message:
    """Parse a message with dnspython."""
    return dns.message.from_wire(data)


@pytest.mark.parametrize("size_max", [512, 1232, 4096, 65535])
def test_each_answer_comes_with_the_addresses_of_its_target(size_max):
    """An answer that does not fit is omitted with its addresses, and TC is set."""
    data = encode(Message(0x8000, QUESTION, map(srv, range(2000))), size_max=size_max).to_wire(
        b"\0\1"
    )
    found = read(data)

    targets = {record.target for record in found.answer[0]}
    assert targets == {rrset.name for rrset in found.additional}
    assert 0.8 * size_max < len(data) <= size_max
    assert found.flags & dns.flags.TC


def test_a_message_that_fits_is_complete():
    """TC is not set, whatever the size of the list."""
    found = read(encode(Message(0x8000, QUESTION, [srv(1), srv(2)]), size_max=512).to_wire(b"\0\1"))

    assert 2 == len(found.answer[0]) == len(found.additional)
    assert not found.flags & dns.flags.TC


def test_the_truncation_flag_can_be_disabled():
    """Some clients accept a partial answer."""
    message = Message(0x8000, QUESTION, map(srv, range(2000)))

    assert (
        not read(encode(message, size_max=512, truncate=False).to_wire(b"\0\1")).flags
        & dns.flags.TC
    )


def test_one_answer_without_addresses_is_better_than_none():
    """A name may be so long that its addresses do not fit."""
    long = b"".join(b"\x3c" + bytes([97 + number]) * 60 for number in range(4)) + b"\0"
    many = tuple(Record(long, RdataType.A, 0, bytes([10, 0, 0, number])) for number in range(60))
    record = Record(b"", RdataType.SRV, 0, struct.pack("!HHH", 1, 1, 80) + long, many)

    found = read(encode(Message(0x8000, QUESTION, [record, srv(1)]), size_max=512).to_wire(b"\0\1"))

    assert (1, 0) == (len(found.answer[0]), len(found.additional))


def test_shuffling_does_not_change_the_selection():
    """A client that asks again gets the same servers, in another order."""
    message = Message(0x8000, QUESTION, [srv(number) for number in range(100)])
    found = [
        [
            str(record)
            for record in read(
                encode(message, size_max=512, shuffle=Random(seed)).to_wire(b"\0\1")
            ).answer[0]
        ]
        for seed in range(5)
    ]

    assert 1 == len({frozenset(addresses) for addresses in found})
    assert len({tuple(addresses) for addresses in found}) > 1


@given(
    st.lists(
        st.tuples(st.integers(0, 9), st.binary(min_size=1, max_size=63)),
        max_size=60,
    ),
    st.integers(200, 2000),
)
def test_every_message_can_be_read_and_fits(pairs, size_max):
    """This holds for any names and any size limit."""
    records = [srv(number, len(label).to_bytes() + label + b"\0") for number, label in pairs]

    data = encode(Message(0x8000, QUESTION, records), size_max=size_max).to_wire(b"\0\1")

    assert len(data) <= size_max
    assert 1 == read(data).id
