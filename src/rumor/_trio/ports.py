"""Ports: an agent's network endpoint for datagrams and streams at one address.

An agent uses its network only through :class:`Port`. :func:`open_sockets` opens UDP and TCP
sockets; :mod:`rumor._trio.memory` provides an in-memory network for tests and simulations.
"""

from __future__ import annotations

import socket
from typing import Protocol

import trio
from attrs import define, field

from quorumkit._net.addresses import WILDCARDS
from quorumkit._net.listeners import open_tcp_listeners, plain_host
from quorumkit._system import DATAGRAM_BYTES_MAX, PORT_TAKEN, open_socket
from rumor._core.messages import Address

RECEIVE_BUFFER_BYTES = 1 << 20
"""Requested from the system, so that no acks are lost while the process does not run."""

PORT_ATTEMPTS_MAX = 32
"""Attempts to find a port number that is free for both TCP and UDP."""


class Port(Protocol):
    """The network endpoint of one agent. `rumor.testing.PORT_CHECKS` tests an implementation.

    Datagrams may be lost, duplicated and reordered. A stream delivers its bytes in order, or
    breaks. An address is an IP address and a port number, but only the transport interprets it.
    It belongs to one port at a time, even across processes.
    """

    @property
    def address(self) -> Address:
        """The address at which datagrams and streams arrive."""

    @property
    def listener(self) -> trio.abc.Listener[trio.abc.Stream]:
        """Accepts the streams that others open; the agent closes it."""

    def send_nowait(self, data: bytes, to: Address) -> bool:
        """Send a datagram; return false if it was not sent. Never blocks or raises."""

    def receive_nowait(self) -> tuple[bytes, Address]:
        """Return a datagram that has arrived and its source, or raise ``trio.WouldBlock``."""

    async def wait_readable(self) -> None:
        """Wait until a datagram has arrived."""

    async def dial(self, to: Address) -> trio.abc.Stream:
        """Open a stream, or raise ``OSError``."""

    def close(self) -> None:
        """Release the address. Datagrams that were sent are not lost."""


class OpenPort(Protocol):
    """A function that opens a :class:`Port`, for the argument `open_port` of `open_agent`."""

    async def __call__(
        self,
        bind: Address,
        *,
        listener: trio.abc.Listener[trio.abc.Stream] | None = None,
    ) -> Port:
        """Open a port at `bind`; port number 0 selects a free one. Raise ``OSError`` if in use.

        `listener` is the argument of `open_agent`. If there is one, it becomes `Port.listener`.
        """


@define
class SocketPort:
    """A UDP socket and a TCP listener with the same port number."""

    address: Address
    listener: trio.abc.Listener[trio.abc.Stream]
    _udp: socket.socket
    send_error: str = field(default="", init=False)
    """Why `send_nowait` last returned false."""

    def send_nowait(self, data: bytes, to: Address) -> bool:
        """See :meth:`Port.send_nowait`."""
        try:
            self._udp.sendto(data, self._mapped_address(to))
        except OSError as error:  # a full buffer, or no route: the datagram is lost
            self.send_error = error.strerror or type(error).__name__
            return False
        return True

    def receive_nowait(self) -> tuple[bytes, Address]:
        """See :meth:`Port.receive_nowait`."""
        try:
            data, source = self._udp.recvfrom(DATAGRAM_BYTES_MAX)
        except OSError:  # none has arrived, or an earlier one was returned by its receiver's host
            raise trio.WouldBlock from None
        return data, source if len(source) == 2 else (plain_host(source[0]), source[1])

    async def wait_readable(self) -> None:
        """See :meth:`Port.wait_readable`."""
        await trio.lowlevel.wait_readable(self._udp.fileno())

    async def dial(self, to: Address) -> trio.abc.Stream:
        """Open a TCP connection, from the same address as datagrams."""
        host, _, *_ = self._udp.getsockname()
        return await trio.open_tcp_stream(*to, local_address=None if host in WILDCARDS else host)

    def close(self) -> None:
        """Close the UDP socket."""
        self._udp.close()

    def _mapped_address(self, to: Address) -> Address:
        """Return an IPv4 address as an IPv6 socket needs it (RFC 4291, section 2.5.5.2)."""
        host, port = to
        if ":" in self.address[0] and ":" not in host:
            return f"::ffff:{host}", port
        return to


async def open_sockets(
    bind: Address,
    *,
    listener: trio.abc.Listener[trio.abc.Stream] | None = None,
    ipv4_first: bool = True,
) -> SocketPort:
    """Open UDP and TCP at `bind`, or only UDP if there is a listener already.

    The host ``::`` stands for all addresses of the machine, IPv6 and IPv4. Of the addresses of a
    host name, UDP and TCP use the same one. Without `ipv4_first`, the system's order decides.
    """
    host, number = bind
    if listener is not None:
        udp = _open_udp(host, number)
        return SocketPort(_address_of(udp), listener, udp)
    for attempt in range(PORT_ATTEMPTS_MAX):
        listeners = await open_tcp_listeners((host, number))
        if ipv4_first:
            listeners.sort(key=lambda opened: opened.socket.family != socket.AF_INET)
        tcp, *others = listeners
        for other in others:
            await other.aclose()
        chosen_host, chosen_number, *_ = tcp.socket.getsockname()
        try:
            # An IPv6 address stays as it was given, because it may have a zone.
            udp = _open_udp(host if ":" in host else chosen_host, chosen_number)
        except OSError as error:
            await tcp.aclose()
            if error.errno not in PORT_TAKEN or number != 0 or attempt == PORT_ATTEMPTS_MAX - 1:
                raise
        else:
            return SocketPort(_address_of(udp), tcp, udp)
    raise AssertionError("the last attempt returns or raises")


def _open_udp(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    udp = open_socket(family, socket.SOCK_DGRAM)
    try:
        udp.setblocking(False)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        udp.bind((host, port))
    except BaseException:
        udp.close()
        raise
    return udp


def _address_of(udp: socket.socket) -> Address:
    host, port, *_ = udp.getsockname()
    return host, port
