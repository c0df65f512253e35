"""The address of an agent whose `advertise` is a host name.

Gossip carries only IP addresses, so the agent resolves its own name periodically and announces any
change.

On the agent's own machine the name may be of no use: Debian maps it to 127.0.1.1, and a new
container may start before DNS knows it. The agent then advertises the address from which it reaches
the other members.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import Final

import trio

from quorumkit._event_log import log_event
from quorumkit._net.addresses import WILDCARDS, format_address, is_localhost
from quorumkit._net.listeners import ANY_IPV6
from quorumkit._tasks.outage import Outage
from rumor._core.messages import Address, is_member_host
from rumor._seeds import resolve

log = logging.getLogger("rumor")

LOOKUP_INTERVAL: Final = 3.0
"""Seconds between two lookups; less than the others need to declare a member failed."""

ROUTES_MAX: Final = 8
"""The number of other members whose routes are looked at."""


class AdvertisedName:
    """Chooses the IP address to advertise, for an agent that listens at the host `bind_host`."""

    def __init__(self, name: Address, bind_host: str) -> None:
        self._name = name
        self._bind_host = bind_host
        self._hosts: list[str] = []
        """The last good answer, without the addresses at which no other machine reaches us."""
        self._outage = Outage()

    async def look_up(self) -> None:
        """Look the name up. If that fails, the last answer stays in use."""
        name = format_address(self._name)
        try:
            found = await resolve(self._name)
        except OSError as error:
            if self._outage.failed(str(error), trio.current_time()):
                text = "%(advertise)s, which this agent advertises, cannot be resolved: %(error)s"
                log_event(
                    log,
                    logging.WARNING,
                    "own_name_not_resolved",
                    text,
                    advertise=name,
                    error=str(error),
                )
            return
        if self._outage.ended():
            text = "%(advertise)s, which this agent advertises, is resolved again"
            log_event(log, logging.WARNING, "own_name_resolved", text, advertise=name)
        self._hosts = [host for host, _ in found if self._is_usable(host)]

    def choose(self, current: Address | None = None, others: Iterable[Address] = ()) -> Address:
        """Return the address to advertise, keeping the `current` one while it is still valid."""
        hosts = self._hosts or self._local_hosts(others)
        if current is not None and (current[0] in hosts or not hosts):
            return current
        loopback = "::1" if self._bind_host == ANY_IPV6 else "127.0.0.1"
        return hosts[0] if hosts else loopback, self._name[1]

    def _local_hosts(self, others: Iterable[Address]) -> list[str]:
        if self._bind_host not in WILDCARDS:
            return [self._bind_host]
        hosts = []
        for other in islice(
            (address for address in others if self._is_usable(address[0])), ROUTES_MAX
        ):
            family = socket.AF_INET6 if ":" in other[0] else socket.AF_INET
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect(other)  # this only selects a route, and sends nothing
                hosts.append(probe.getsockname()[0])
        return [host for host in hosts if self._is_usable(host)]

    def _is_usable(self, host: str) -> bool:
        if not is_member_host(host) or host in WILDCARDS:
            return False
        is_bound_family = self._bind_host == ANY_IPV6 or (":" in host) == (":" in self._bind_host)
        return is_bound_family and (is_localhost(self._name[0]) or not ip_address(host).is_loopback)
