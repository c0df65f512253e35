"""Assigns ports to the demo's processes. All of them use 127.0.0.1, which every system has."""

from __future__ import annotations

from attrs import define, field

from catalog_agent.demo.relay import Relay
from quorumkit import free_ports

HOST = "127.0.0.1"


def free_address() -> str:
    """Return an address whose port is free at this moment, for TCP and for UDP."""
    return f"{HOST}:{free_ports(1)[0]}"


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
