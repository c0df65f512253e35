"""Resolving a seed."""

from __future__ import annotations

import socket

import dns.asyncresolver
import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

from rumor._seeds import resolve, seed_checksum


async def test_srv_records_resolve_to_hosts_and_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """The answers come from a real DNS server on this machine."""
    with trio.socket.socket(type=socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], server.getsockname()[1]
        monkeypatch.setattr(dns.asyncresolver, "default_resolver", resolver)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer_queries, server)
            found = await resolve("_gossip._tcp.example.org")
            with pytest.raises(OSError, match="no SRV records"):
                await resolve("_other._tcp.example.org")
            nursery.cancel_scope.cancel()

    assert [("127.0.0.1", 7946), ("127.0.0.2", 7947)] == sorted(found)


async def answer_queries(server: trio.socket.SocketType) -> None:
    """Answer queries for one service; there is no other name."""
    while True:
        data, client = await server.recvfrom(512)
        query = dns.message.from_wire(data)
        answer = dns.message.make_response(query)
        name = query.question[0].name
        if name.to_text() == "_gossip._tcp.example.org.":
            records = ("0 0 7946 127.0.0.1.", "1 0 7947 127.0.0.2.")
            answer.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *records))
        else:
            answer.set_rcode(dns.rcode.NXDOMAIN)
        await server.sendto(answer.to_wire(), client)


def test_a_seed_has_one_checksum_however_it_is_written() -> None:
    """Members compare them to find out whether they belong to the same cluster."""
    assert seed_checksum("a.example:1") == seed_checksum(("a.example", 1))
    assert seed_checksum(("::1", 1)) == seed_checksum("[::1]:1")
    assert seed_checksum("a.example:1") != seed_checksum("a.example:2")
