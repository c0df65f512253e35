"""Checks, once per period, that the members follow the rules that repair their lists.

Gossip alone makes most runs converge, so a broken repair rule rarely leaves lasting damage. These
checks detect the broken rule itself:

``Fingerprint``  members with the same fingerprint agree on all living members.
``Reconnect``    a member that has lost all other members keeps trying its seeds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from rumor._config import Config
from rumor._core.anti_entropy import own_fingerprint
from rumor._core.members import LIVE
from rumor._core.messages import Name
from tests.simulation.gossip.host import Host, Mode
from tests.simulation.gossip.invariants import Violation

SLACK_PERIODS = 3
"""Allows for a postponed timer, a slow clock and the interval between two checks."""


class Rules:
    """Watches all members of one world."""

    def __init__(self, config: Config) -> None:
        self._idle_max = config.reconnect_interval / config.probe_interval + SLACK_PERIODS
        self._idle: Counter[Name] = Counter()
        """The periods that each member has spent alone since it last tried its seeds."""

    def tried_seeds(self, name: Name) -> None:
        """Record that a member has resolved its seeds."""
        self._idle[name] = 0

    def check(self, hosts: Iterable[Host]) -> None:
        """Raise `Violation` if one of these members breaks a rule."""
        seen: dict[bytes, tuple[Name, object]] = {}
        for host in hosts:
            if host.core is None:
                continue
            living = {
                (peer.name, peer.incarnation, peer.health, peer.address)
                for peer in host.core.members.values()
                if peer.health in LIVE
            }
            other, theirs = seen.setdefault(own_fingerprint(host.core._state), (host.name, living))
            if theirs != living:
                raise Violation("Fingerprint", f"{host.name} and {other} hide a difference")
            self._check_reconnect(host, is_alone=len(living) == 1)

    def _check_reconnect(self, host: Host, *, is_alone: bool) -> None:
        must_try = is_alone and host.mode is Mode.RUNNING and not host.left
        idle = self._idle[host.name] = self._idle[host.name] + 1 if must_try else 0
        if idle > self._idle_max:
            raise Violation("Reconnect", f"{host.name} has not tried its seeds for {idle} periods")
