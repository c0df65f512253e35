"""TCP listeners for one local address or for all interfaces."""

from __future__ import annotations

import logging
import socket
from ipaddress import ip_address
from typing import Final

import trio

from quorumkit._net.addresses import WILDCARDS, Address, is_ip_address, is_localhost
from quorumkit._net.streams import raw_stream
from quorumkit._system import close_in_children, open_socket

log = logging.getLogger("quorumkit")

ANY_IPV6: Final = "::"
"""All addresses of the machine, IPv6 and IPv4."""
BACKLOG: Final = 0xFFFF
"""Connections that wait to be accepted; the system reduces this to its own limit."""
MAPPED: Final = "::ffff:"


async def open_tcp_listeners(address: Address) -> list[trio.SocketListener]:
    """Listen for TCP connections. Forked children do not keep the port.

    `::` means all interfaces, including IPv4, which trio's own function always excludes.
    """
    host, port = address
    if host != ANY_IPV6:
        listeners = await trio.open_tcp_listeners(port, host=host)
        for listener in listeners:
            close_in_children(listener)
        _warn_if_loopback(host, [listener.socket.getsockname()[0] for listener in listeners])
        return listeners
    listening = trio.socket.from_stdlib_socket(open_socket(socket.AF_INET6, socket.SOCK_STREAM))
    try:
        await listening.bind((host, port))
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    return [trio.SocketListener(listening)]


def _warn_if_loopback(host: str, bound: list[str]) -> None:
    """Warn if a host name resolves only to loopback, as a machine's own name does on Debian."""
    is_intentional = is_ip_address(host) or is_localhost(host)
    if not is_intentional and all(ip_address(bound_host).is_loopback for bound_host in bound):
        log.warning(
            "the name %s means the loopback address %s on this machine, so no other machine can "
            "connect: to change that, listen on an IP address instead of the name",
            host,
            bound[0],
        )


def wildcard_host() -> str:
    """Return the wildcard address of this machine, including IPv6 if available."""
    return ANY_IPV6 if socket.has_dualstack_ipv6() else WILDCARDS[0]


def plain_host(host: str) -> str:
    """Convert an IPv4-mapped address such as `::ffff:10.0.0.1` to plain IPv4."""
    return host.removeprefix(MAPPED) if "." in host else host


def peer_host(stream: trio.abc.Stream, default: str = "nowhere") -> str:
    """Return the IP address of the other end, or `default` if the stream has none or is broken."""
    if not isinstance(raw := raw_stream(stream), trio.SocketStream):
        return default
    try:
        address = raw.socket.getpeername()
    except OSError:
        return default
    return plain_host(address[0]) if isinstance(address, tuple) else default
