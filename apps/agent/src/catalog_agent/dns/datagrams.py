"""A UDP socket that responds from the address that the client queried.

A socket bound to a wildcard address takes its source address from the routing table, but clients
ignore a response from an address they did not query. This socket records each query's destination
and responds from it (RFC 3542, section 4). This is done only on Linux.
"""

from __future__ import annotations

import logging
import socket
import struct
from typing import Any, Final, NamedTuple

import trio

from catalog_agent.system import IP_PKTINFO
from quorumkit import Address, open_socket

log = logging.getLogger("catalog")

WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104 - compared with
INFO_IPV4: Final = struct.Struct("=I4s4s")
"""Interface, local address, and destination."""
INFO_IPV6: Final = struct.Struct("=16sI")
"""Destination and interface."""
INFO_BYTES_MAX: Final = 64
LINK_LOCAL: Final = b"\xfe\x80"


class Query(NamedTuple):
    """A received datagram, and the addresses for its response."""

    data: bytes
    sender: Any
    """Address of the client: host, port, and more with IPv6."""
    local: list[tuple[int, int, bytes]]
    """Tells the system which address the response must come from; empty: there is only one."""


class DatagramSocket:
    """A bound UDP socket. Only `wait` blocks, so one step of a task can serve many datagrams."""

    def __init__(self, bound: socket.socket, *, anywhere: bool) -> None:
        self._socket = bound
        self._is_wildcard = anywhere
        """True if it listens on all addresses of the machine, and learns which one was asked."""

    @classmethod
    async def open(cls, address: Address) -> DatagramSocket:
        """Bind a socket; raise `OSError` if that is not possible."""
        host, port = address
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        bound = open_socket(family, socket.SOCK_DGRAM)
        anywhere = host in WILDCARDS
        try:
            if anywhere and IP_PKTINFO is None:
                anywhere = False
                log.warning(
                    "dns listens on all addresses, but this system may respond from another one "
                    "than a client asked, and the client ignores that; if so, name one address"
                )
            elif anywhere and family == socket.AF_INET6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            elif anywhere and IP_PKTINFO is not None:
                bound.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
            bound.setblocking(False)
            found = await trio.socket.getaddrinfo(
                host or None, port, family, socket.SOCK_DGRAM, flags=socket.AI_PASSIVE
            )
            bound.bind(found[0][4])
        except BaseException:
            bound.close()
            raise
        return cls(bound, anywhere=anywhere)

    @property
    def port(self) -> int:
        """Return the port that it is bound to."""
        port: int = self._socket.getsockname()[1]
        return port

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    async def wait(self) -> None:
        """Wait until there is a datagram; other tasks get their turn in any case."""
        await trio.lowlevel.wait_readable(self._socket)

    def receive(self, size_max: int) -> Query:
        """Return the next datagram; raise `BlockingIOError` if there is none."""
        if not self._is_wildcard:
            data, sender = self._socket.recvfrom(size_max)
            return Query(data, sender, [])
        data, info, _, sender = self._socket.recvmsg(size_max, INFO_BYTES_MAX)
        return Query(data, sender, [_reply_pktinfo(*item) for item in info])

    def respond(self, query: Query, data: bytes) -> None:
        """Send a response to a query; raise `BlockingIOError` if the system has no room for it."""
        if query.local:
            self._socket.sendmsg([data], query.local, 0, query.sender)
        else:
            self._socket.sendto(data, query.sender)


def _reply_pktinfo(level: int, kind: int, data: bytes) -> tuple[int, int, bytes]:
    """Return the control message that makes a received datagram's destination the source.

    The interface is left open, except for link-local addresses: the route back may differ.
    """
    if level == socket.IPPROTO_IP:
        _, local, _ = INFO_IPV4.unpack(data[: INFO_IPV4.size])
        return level, kind, INFO_IPV4.pack(0, local, bytes(4))
    address, interface = INFO_IPV6.unpack(data[: INFO_IPV6.size])
    return level, kind, INFO_IPV6.pack(address, interface if address[:2] == LINK_LOCAL else 0)
