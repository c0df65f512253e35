"""The meaning of names in the registry's domain.

    web.service.consul            instances of the service web
    blue.web.service.consul       those with the tag blue; a tag may contain dots
    _web._tcp.service.consul      the same in the notation of RFC 2782; _web._blue: with a tag
    db1.node.consul               a node
    nearest.query.consul          a prepared query, also as _nearest._tcp.query.consul
    7f000001.addr.consul          the address in the name: SRV records point to such names
    consul                        the zone itself

A data centre may follow the kind: `web.service.dc2.consul`, or `web.service.dc2.dc.consul`. It
defaults to the agent's own. Names in the reverse zones are queried for PTR records (RFC 1035,
section 3.5, and RFC 3596, section 2.5).

Names are compared case-insensitively (RFC 4343) and returned as they were sent.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, TypeAlias

from attrs import frozen

IPAddress: TypeAlias = IPv4Address | IPv6Address

KINDS: Final = ("service", "node", "query", "addr")
DEFAULTS: Final = (("default", "ns"), ("default", "ap"))
"""Namespace and partition of Consul Enterprise: only their defaults exist."""
MARKERS: Final = (("dc",), ("ns",), ("ap",))
"""Labels that follow the name of a data centre, a namespace or a partition."""
REVERSE_V4: Final = ("in-addr", "arpa")
REVERSE_V6: Final = ("ip6", "arpa")


@frozen
class Apex:
    """The zone itself."""


@frozen
class EmptyNonTerminal:
    """A name without records, but with names below it.

    It exists: a resolver that asks label by label (RFC 9156) would stop at NXDOMAIN (RFC 8020).
    """


@frozen
class NodeName:
    """A node."""

    name: str


@frozen
class ServiceName:
    """The instances of a service."""

    name: str
    tag: str | None = None


@frozen
class QueryName:
    """The result of a prepared query."""

    name: str


@frozen
class AddressName:
    """The address that the name itself contains."""

    address: IPAddress


@frozen
class ReverseName:
    """The names that have an address."""

    address: IPAddress


@frozen
class UnknownName:
    """A name of the registry's domain that cannot exist."""


@frozen
class ForeignName:
    """A name of another domain."""


Meaning: TypeAlias = (
    Apex
    | EmptyNonTerminal
    | NodeName
    | ServiceName
    | QueryName
    | AddressName
    | ReverseName
    | UnknownName
    | ForeignName
)


def parse_name(
    labels: tuple[str, ...], *, domains: tuple[tuple[str, ...], ...]
) -> tuple[Meaning, str]:
    """Return the meaning of a name, and the data centre that it names, or an empty text.

    Args:
        labels: the name's labels, without the empty one of the root.
        domains: the labels of each domain of the registry, in lower case.

    """
    folded = tuple(label.lower() for label in labels)
    if folded[-2:] in (REVERSE_V4, REVERSE_V6):
        return _parse_reverse(folded), ""
    for domain in domains:
        if folded[-len(domain) :] == domain:
            ours = labels[: -len(domain)]
            if not ours:
                return Apex(), ""
            ours, datacenter = _split_datacenter(ours)
            return _parse_in_domain(ours), datacenter
    return ForeignName(), ""


def _split_datacenter(labels: tuple[str, ...]) -> tuple[tuple[str, ...], str]:
    """Return the labels up to the kind, and the data centre."""
    folded = tuple(label.lower() for label in labels)
    datacenter = ""
    if folded[-1] not in KINDS and folded[-2:] not in DEFAULTS and folded not in MARKERS:
        # `dc2.dc`, or `dc2` alone; a data centre may itself be called `dc`.
        marked = folded[-1] == "dc" and len(labels) > 1 and folded[-2] not in KINDS
        datacenter = labels[-2] if marked else labels[-1]
        labels = labels[: -2 if marked else -1]
    while tuple(label.lower() for label in labels[-2:]) in DEFAULTS:
        labels = labels[:-2]
    return labels, datacenter


def _parse_in_domain(labels: tuple[str, ...]) -> Meaning:
    if not labels or tuple(label.lower() for label in labels) in MARKERS:
        return EmptyNonTerminal()
    *front, kind = labels
    if kind.lower() not in KINDS:
        return UnknownName()
    if not front:
        return EmptyNonTerminal()
    match kind.lower():
        case "service":
            return _parse_service(tuple(front))
        case "node":
            return NodeName(".".join(front))
        case "query":
            return _parse_query(tuple(front))
        case "addr" if len(front) == 1:
            return _parse_address(front[0])
        case _:
            return UnknownName()


def _parse_service(front: tuple[str, ...]) -> ServiceName | EmptyNonTerminal:
    if len(front) == 1 and front[0].startswith("_"):
        return EmptyNonTerminal()  # the protocol of RFC 2782 names
    if _is_rfc_2782(front):
        # _service._protocol; a protocol other than tcp and udp is a tag.
        tag = front[1][1:]
        return ServiceName(front[0][1:], None if tag.lower() in ("tcp", "udp") else tag)
    return ServiceName(front[-1], ".".join(front[:-1]) or None)


def _parse_query(front: tuple[str, ...]) -> QueryName | EmptyNonTerminal:
    if len(front) == 1 and front[0].lower() in ("_tcp", "_udp"):
        return EmptyNonTerminal()
    return QueryName(front[0][1:] if _is_rfc_2782(front) else ".".join(front))


def _is_rfc_2782(front: tuple[str, ...]) -> bool:
    return len(front) == 2 and all(len(label) > 1 and label[0] == "_" for label in front)


def _parse_address(hex_digits: str) -> Meaning:
    if len(hex_digits) not in (8, 32):
        return UnknownName()
    try:
        return AddressName(ip_address(bytes.fromhex(hex_digits)))
    except ValueError:
        return UnknownName()


def _parse_reverse(labels: tuple[str, ...]) -> Meaning:
    parts = labels[-3::-1]
    try:
        if labels[-2:] == REVERSE_V4:
            return ReverseName(IPv4Address(".".join(parts)))
        if len(parts) != 32 or not all(len(part) == 1 for part in parts):
            return ForeignName()
        return ReverseName(IPv6Address(bytes.fromhex("".join(parts))))
    except ValueError:
        return ForeignName()
