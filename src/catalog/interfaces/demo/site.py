"""Assigns loopback addresses to the demo's processes and data centres."""

from __future__ import annotations

import secrets
import socket

from attrs import frozen

from catalog.interfaces.demo.relay import Relay

HOST = "127.0.0.1"
PORTS = range(20_000, 30_000)
"""A range below the ephemeral ports, so that outgoing connections cannot take them."""


def free_port(host: str = HOST) -> int:
    """Return a port that is free at this moment, for TCP and for UDP."""
    while True:
        port = secrets.choice(PORTS)
        with (
            socket.socket(socket.AF_INET, socket.SOCK_STREAM) as stream,
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams,
        ):
            try:
                stream.bind((host, port))
                datagrams.bind((host, port))
            except OSError:
                continue
            return port


@frozen
class Site:
    """The loopback address range and the WAN relay of one data centre."""

    number: int
    relay: Relay
    join: str | None = None
    """The WAN address of a server in another data centre."""

    @property
    def name(self) -> str:
        """The name of the data centre."""
        return f"dc{self.number}"

    def host(self, number: int) -> str:
        """Return a host address in this data centre, by which the relay identifies a process."""
        return f"127.0.{self.number}.{number}"

    async def publish(self, number: int) -> tuple[str, str]:
        """Return a free local address, and the public address that the relay forwards to it."""
        host = self.host(number)
        address = f"{host}:{free_port(host)}"
        return address, await self.relay.publish(self.name, address)

    async def flags(self, number: int, *, server: bool) -> list[str]:
        """Return the command-line flags for an agent in this data centre."""
        flags = ["--datacenter", self.name]
        if server:
            bind, advertise = await self.publish(number)
            flags += ["--bind-wan", bind, "--advertise-wan", advertise]
            if self.join is not None:
                flags += ["--retry-join-wan", self.join]
        return flags
