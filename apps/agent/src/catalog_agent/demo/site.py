"""Assigns ports to the demo's processes. All of them use 127.0.0.1, which every system has."""

from __future__ import annotations

import secrets
import socket

from attrs import define, field

from catalog_agent.demo.relay import Relay

HOST = "127.0.0.1"
PORTS = range(20_000, 30_000)
"""A range below the ephemeral ports, so that outgoing connections cannot take them."""
_GIVEN: set[int] = set()
"""A port stays free until its process has started, and must not be given to another meanwhile."""


def free_port() -> int:
    """Return a new port that is free at this moment, for TCP and for UDP."""
    while True:
        port = secrets.choice(PORTS)
        with (
            socket.socket(socket.AF_INET, socket.SOCK_STREAM) as stream,
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams,
        ):
            try:
                stream.bind((HOST, port))
                datagrams.bind((HOST, port))
            except OSError:
                continue
        if port not in _GIVEN:
            _GIVEN.add(port)
            return port


def free_address() -> str:
    """Return an address with a `free_port`."""
    return f"{HOST}:{free_port()}"


@define
class Site:
    """The addresses of one data centre at the WAN relay."""

    number: int
    relay: Relay
    join: str | None = None
    """The WAN address of a server in another data centre."""
    servers: list[str] = field(factory=list)
    """The public addresses of its servers."""

    @property
    def name(self) -> str:
        """The name of the data centre."""
        return f"dc{self.number}"

    async def publish(self, *, callers: int) -> tuple[str, str]:
        """Return a free local address, and the public one for the data centre number `callers`."""
        address = free_address()
        return address, await self.relay.publish(self.name, address, callers=f"dc{callers}")

    async def flags(self, *, server: bool) -> list[str]:
        """Return the command-line flags for an agent in this data centre."""
        flags = ["--datacenter", self.name]
        if server:
            neighbour = 2 if self.number == 1 else self.number - 1
            bind, advertise = await self.publish(callers=neighbour)
            self.servers.append(advertise)
            flags += ["--bind-wan", bind, "--advertise-wan", advertise]
            if self.join is not None:
                flags += ["--retry-join-wan", self.join]
        return flags
