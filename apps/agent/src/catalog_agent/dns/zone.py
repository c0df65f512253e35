"""The records of the zone: nodes, service instances, and the zone itself.

An instance uses its own address, or else its node's. If that is a host name, an address query gets
a CNAME record. An SRV record must point to a name (RFC 2782): the node's, or `<hex>.addr` if the
service has its own address. The addresses of these names are included in the response, so that one
query is enough.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address
from typing import Final

import dns.exception
import dns.name
from attrs import field, frozen
from dns.rdatatype import RdataType

from catalog.lowlevel import is_host_name
from catalog_agent.dns.records import Record

PRIORITY: Final = 1
"""Priority of all SRV records: clients choose by weight."""
SERVERS_MAX: Final = 3
"""Name servers in an NS response; Consul's number."""
REFRESH = 3600
"""This and the next three are the times of the SOA record, in seconds."""
RETRY = 600
EXPIRE = 86400
MINIMUM = 0
"""How long a negative response may be cached."""
TEXT_BYTES_MAX: Final = 255
NODE_CHARS_MAX: Final = 100
"""Length of a node's name in the target of a record: the domain must fit behind it."""
SRV: Final = struct.Struct("!HHH")
SOA: Final = struct.Struct("!IIIII")


@frozen
class Endpoint:
    """A node or a service instance, reduced to what DNS needs."""

    node: str
    address: str
    """An IP address or a host name."""
    port: int = 0
    weight: int = 1
    own_address: bool = False
    """True if the address is that of the instance, and not of its node."""
    meta: Mapping[str, str] = field(factory=dict, hash=False)
    """The node's metadata."""


@frozen
class Zone:
    """A domain, and the time for which its records may be cached."""

    domain: dns.name.Name
    datacenter: str
    node_ttl: int = 0
    service_ttl: int = 0

    def addresses(self, kind: RdataType, ends: Iterable[Endpoint], *, ttl: int) -> list[Record]:
        """Return A and AAAA records, or one CNAME record if all endpoints are host names."""
        found = [record for end in ends for record in self._addresses(b"", end.address, kind, ttl)]
        # A CNAME record must be the only record of its name (RFC 1034, section 3.6.2).
        return [record for record in found if record.kind != RdataType.CNAME] or found[:1]

    def node(self, kind: RdataType, end: Endpoint) -> list[Record]:
        """Return the records of a node: its address, and its metadata as TXT records."""
        found = list(self._addresses(b"", end.address, kind, self.node_ttl))
        aliased = any(record.kind == RdataType.CNAME for record in found)
        if kind in (RdataType.TXT, RdataType.ANY) and not aliased:
            found += [
                Record(b"", RdataType.TXT, self.node_ttl, text)
                for text in sorted(_txt_data(end.meta))
            ]
        return found

    def service(self, kind: RdataType, ends: Iterable[Endpoint], *, ttl: int) -> list[Record]:
        """Return the records of instances, in the same order: addresses, or SRV records."""
        if kind is not RdataType.SRV:
            return self.addresses(kind, ends, ttl=ttl)
        heaviest: dict[tuple[str, str, int], Endpoint] = {}  # instances may share a port
        for end in ends:
            place = end.node, end.address, end.port
            if place not in heaviest or end.weight > heaviest[place].weight:
                heaviest[place] = end
        found = []
        for end in heaviest.values():
            target = self.target(end)
            addresses = tuple(self._addresses(target, end.address, RdataType.ANY, ttl))
            data = SRV.pack(PRIORITY, end.weight, end.port) + target
            found.append(Record(b"", RdataType.SRV, ttl, data, addresses))
        return found

    def target(self, end: Endpoint) -> bytes:
        """Return the name that an SRV or NS record points to."""
        packed = _pack_ip(end.address)
        if packed is None:
            return _host(end.address) or self._qualified_name("00000000", "addr")
        if not end.own_address and _is_valid_in_dns(end.node):
            return self._qualified_name(end.node, "node")
        return self._qualified_name(packed.hex(), "addr")

    def pointers(self, names: Iterable[tuple[str, str]]) -> list[Record]:
        """Return PTR records to names, each with its kind: `node` or `service`."""
        return [
            Record(b"", RdataType.PTR, self.node_ttl, self._qualified_name(name, kind))
            for name, kind in names
            if _is_valid_in_dns(name)
        ]

    def start(self, *, serial: int) -> Record:
        """Return the SOA record, which every negative response contains (RFC 2308)."""
        domain = self.domain.to_wire()
        assert domain is not None, "without a file the name is returned"
        times = SOA.pack(serial % 2**32, REFRESH, RETRY, EXPIRE, MINIMUM)
        return Record(
            domain, RdataType.SOA, 0, b"\2ns" + domain + b"\12hostmaster" + domain + times
        )

    def servers(self, ends: Iterable[Endpoint]) -> list[Record]:
        """Return the NS records of the zone, with addresses."""
        found = []
        for end in list(ends)[:SERVERS_MAX]:
            target = self.target(end)
            addresses = tuple(self._addresses(target, end.address, RdataType.ANY, self.node_ttl))
            found.append(Record(b"", RdataType.NS, self.node_ttl, target, addresses))
        return found

    def _qualified_name(self, name: str, kind: str) -> bytes:
        """Return a name of this data centre, in wire format."""
        labels = (*name.split("."), kind, self.datacenter)
        domain = self.domain.to_wire()
        return b"".join(len(label).to_bytes() + label.encode() for label in labels) + (
            domain or b""
        )

    def _addresses(self, owner: bytes, text: str, kind: RdataType, ttl: int) -> Iterator[Record]:
        packed = _pack_ip(text)
        if packed is None:
            host = _host(text)
            if host is not None and host != owner and kind in ALIASED:
                yield Record(owner, RdataType.CNAME, ttl, host)
            return
        address_kind = RdataType.A if len(packed) == 4 else RdataType.AAAA
        if kind in (address_kind, RdataType.ANY):
            yield Record(owner, address_kind, ttl, packed)


ALIASED: Final = {RdataType.A, RdataType.AAAA, RdataType.CNAME, RdataType.ANY}
"""Types of queries that a CNAME record answers."""


def _txt_data(meta: Mapping[str, str]) -> Iterator[bytes]:
    """Yield the data of TXT records (RFC 1464); a key `rfc1035-...` is sent as its value alone."""
    for key, value in meta.items():
        text = value if key.lower().startswith("rfc1035-") else f"{key}={value}"
        data = text.encode()[:TEXT_BYTES_MAX]
        yield len(data).to_bytes() + data


def _pack_ip(text: str) -> bytes | None:
    """Return an IP address in network order; `None`: the text is not an IP address."""
    try:
        return ip_address(text).packed
    except ValueError:
        return None


def _host(text: str) -> bytes | None:
    """Return a host name in wire format; `None`: the text is not a valid name."""
    try:
        return dns.name.from_text(text).to_wire()
    except (dns.exception.DNSException, UnicodeError):
        return None


def _is_valid_in_dns(name: str) -> bool:
    """Return whether the name can be a part of a DNS name."""
    return len(name) <= NODE_CHARS_MAX and is_host_name(name)
