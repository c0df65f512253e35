"""Records of nodes, instances and the zone."""

from __future__ import annotations

from collections.abc import Iterable

import dns.message
import dns.name
import pytest
from dns.rdatatype import RdataType

from catalog_agent.dns.records import Message, Record, encode
from catalog_agent.dns.zone import Endpoint, Zone

QUESTION = b"\3web\7service\6consul\0\0\1\0\1"


@pytest.fixture
def zone() -> Zone:
    """A zone whose records may be cached for some seconds."""
    return Zone(dns.name.from_text("consul"), "dc1", node_ttl=5)


def parsed(records: Iterable[Record]) -> dns.message.Message:
    """Return records as the answer to a query for web.service.consul, as dnspython reads it."""
    return dns.message.from_wire(
        encode(Message(0x8000, QUESTION, records), size_max=4096).to_wire(b"\0\1")
    )


def texts(records: Iterable[Record]) -> list[str]:
    """Return the records of the answer, in their order."""
    return [line for rrset in parsed(records).answer for line in rrset.to_text().splitlines()]


def test_addresses_have_the_requested_type(zone):
    """A is for IPv4, AAAA for IPv6, ANY for both."""
    ends = (Endpoint("a", "10.0.0.1"), Endpoint("b", "fe80::1"))

    for kind, count in (("A", 1), ("AAAA", 1), ("ANY", 2), ("TXT", 0)):
        assert count == len(zone.service(RdataType[kind], ends, ttl=0))


def test_addresses_keep_their_order_and_are_unique(zone):
    """The resolver decides about the order."""
    ends = [Endpoint(name, address) for name, address in (("a", "10.0.0.2"), ("b", "10.0.0.1"))]

    found = texts(zone.service(RdataType.A, [*ends, ends[0]], ttl=3))

    assert [
        "web.service.consul. 3 IN A 10.0.0.2",
        "web.service.consul. 3 IN A 10.0.0.1",
    ] == found


def test_a_host_name_is_an_alias(zone):
    """A CNAME record cannot coexist with address records."""
    alias, direct = Endpoint("a", "www.example.org"), Endpoint("b", "10.0.0.1")

    assert ["web.service.consul. 0 IN CNAME www.example.org."] == texts(
        zone.service(RdataType.A, (alias, alias), ttl=0)
    )
    assert ["web.service.consul. 0 IN A 10.0.0.1"] == texts(
        zone.service(RdataType.A, (alias, direct), ttl=0)
    )


def test_srv_records_name_the_node_and_have_its_address(zone):
    """They also have the weight and the port."""
    found = parsed(zone.service(RdataType.SRV, (Endpoint("n1", "10.0.0.1", 80, 7),), ttl=0))

    assert ["web.service.consul. 0 IN SRV 1 7 80 n1.node.dc1.consul."] == [
        rrset.to_text() for rrset in found.answer
    ]
    assert ["n1.node.dc1.consul. 0 IN A 10.0.0.1"] == [
        rrset.to_text() for rrset in found.additional
    ]


@pytest.mark.parametrize(
    ("end", "target"),
    [
        (Endpoint("n1", "10.0.0.1"), "n1.node.dc1.consul."),
        (Endpoint("n1", "10.0.0.1", own_address=True), "0a000001.addr.dc1.consul."),
        (Endpoint("n\u00f6de", "10.0.0.1"), "0a000001.addr.dc1.consul."),
        (Endpoint("my node", "10.0.0.1"), "0a000001.addr.dc1.consul."),
        (Endpoint("n" * 64, "10.0.0.1"), "0a000001.addr.dc1.consul."),
        (Endpoint("n" * 60 + ".x" * 90, "10.0.0.1"), "0a000001.addr.dc1.consul."),
        (Endpoint("n1", "db.example.org"), "db.example.org."),
        (Endpoint("a.b", "10.0.0.1"), "a.b.node.dc1.consul."),
    ],
)
def test_a_target_is_a_name_that_resolvers_can_look_up(zone, end, target):
    """It is the node's name, or a name that contains the address."""
    assert target == str(dns.name.from_wire(zone.target(end), 0)[0])


def test_metadata_of_a_node_are_txt_records(zone):
    """A key that begins with `rfc1035-` is left out, and its value sent alone."""
    end = Endpoint("n1", "10.0.0.1", meta={"a": 'q"', "rfc1035-x": "v=spf1"})

    found = parsed(zone.node(RdataType.TXT, end))

    assert {b'a=q"', b"v=spf1"} == {text for record in found.answer[0] for text in record.strings}


def test_ptr_records_lead_to_names_that_resolvers_can_look_up(zone):
    """Other names are left out."""
    found = zone.pointers([("n1", "node"), ("\u00fc", "node"), ("a b", "service")])

    assert ["web.service.consul. 5 IN PTR n1.node.dc1.consul."] == texts(found)


def test_the_soa_record_has_consuls_numbers(zone):
    """The serial number is given."""
    expected = "consul. 0 IN SOA ns.consul. hostmaster.consul. 9 3600 600 86400 0"

    assert [expected] == texts([zone.start(serial=9)])


def test_three_name_servers_at_most(zone):
    """Their addresses are sent along."""
    found = parsed(
        zone.servers([Endpoint(f"s{number}", f"10.0.0.{number}") for number in range(5)])
    )

    assert 3 == len(found.answer[0]) == len(found.additional)
