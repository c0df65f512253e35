"""The platform's network: a pool of addresses, DNS names of services, TCP and UDP."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

import trio

import rumor
from quorumkit._net.addresses import Address
from rumor._trio.memory import MemoryNetwork, MemoryPort
from tests.simulation.api import network as tcp

PORT = 8300


def wan_host(host: str) -> str:
    """Return a machine's second address, which its WAN port uses."""
    return host.replace("10.0.", "10.1.", 1)


class Listener(tcp.Listener):
    """The TCP port of a pod."""

    def __init__(self, address: Address) -> None:
        super().__init__()
        self.socket, self.getsockname = self, lambda: address


class Network(tcp.Network):
    """Connects machines that are known by their IP addresses. `run` must be running."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self.services: dict[str, Callable[[], list[str]]] = {}
        """For each DNS name, a function that returns its present addresses."""
        self._udp = _Datagrams(random, loss=random.choice((0.0, 0.0, 0.02)))
        self._udp.cuts = self._cuts
        self._reuse = random.choice((0.0, 0.7, 1.0))
        self._is_silent = random.random() < 0.5
        """True if a call to an address without a pod gets no answer, instead of a refusal."""
        self._addresses: list[str] = []
        self._free: list[str] = []

    def allocate(self, *, reuse: bool = False, wanted: str = "") -> str:
        """Return an address for a pod: a new one, or one that any other pod has had."""
        if wanted:
            return self._free.pop(self._free.index(wanted))
        if self._free and (reuse or self._random.random() < self._reuse):
            return self._free.pop(self._random.randrange(len(self._free)))
        return self.allocate(wanted=self.spare_address())

    def spare_address(self) -> str:
        """Return a free address that no pod has had, so that nobody is calling it."""
        self._addresses.append(host := f"10.0.0.{len(self._addresses) + 1}")
        self._free.append(host)
        return host

    def release(self, host: str) -> None:
        """Take back the address of a pod."""
        self._free.append(host)

    def unplug(self, host: str, *, silently: bool) -> None:
        """Close the ports and the connections of a machine at once."""
        for address in (host, wan_host(host)):
            self.listeners.pop(address, None)
            self._udp.release((address, PORT))
            self.disconnect(address, silently=silently)

    def links_of(self, host: str) -> list[tuple[str, str]]:
        """Return the links between one machine and all others, in both directions."""
        return [link for other in self._addresses for link in ((host, other), (other, host))]

    def carry(self, to: tcp.Stream, data: bytes) -> None:
        """Send data. If that end is gone, whoever has its address now resets the connection."""
        if to.is_closed and data and to.host in self.listeners:
            to, data = to.other, b""
        super().carry(to, data)

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Stand in for the sockets and for DNS."""
        with (
            patch("trio.open_tcp_stream", self._connect),
            patch("trio.socket.getaddrinfo", self._look_up),
            patch("catalog._cluster.sockets._listen", self._listen),
            patch("rumor.open_agent", partial(rumor.open_agent, open_port=self._open_port)),
        ):
            yield

    def _resolve(self, name: str) -> list[str]:
        hosts = self.services[name]() if name in self.services else [name]
        if not hosts:
            raise OSError(f"{name} has no addresses")
        return self._random.sample(hosts, len(hosts))

    async def _look_up(self, name: str, port: int, **_: object) -> list[Any]:
        await trio.sleep(tcp.TICK)
        return [(0, 0, 0, "", (host, port)) for host in self._resolve(name)]

    async def _connect(self, name: str, port: int, **_: object) -> tcp.Stream:
        host = max(self._resolve(name), key=self.listeners.__contains__)
        while self._is_silent and host in self._free:  # noqa: ASYNC110 - SYN again
            await trio.sleep(1.0)
        return await self.dial(host, port)

    async def _listen(self, bind: Address) -> Listener:
        listener = self.listeners[bind[0]] = Listener(bind)
        return listener

    async def _open_port(self, bind: Address, *, listener: Any = None) -> MemoryPort:
        port = await self._udp.open_port(bind, listener=listener)
        port.dial = lambda to: self._connect(*to)  # type: ignore[method-assign]
        return port


class _Datagrams(MemoryNetwork):
    cuts: list[tuple[str, str]]

    def find(self, source: Address, to: Address) -> MemoryPort | None:
        is_plugged = super().find(to, source) is not None
        passes = is_plugged and (source[0], to[0]) not in self.cuts
        return super().find(source, to) if passes else None
