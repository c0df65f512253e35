"""Keeps a server's own address in the configuration current; see `quorum.net._addresses`."""

from __future__ import annotations

from contextlib import suppress
from logging import INFO

import trio
from attrs import evolve

from quorum._core.messages import Term
from quorum._core.raft import Statistics
from quorum._log import log_event
from quorum._server.loop import Loop
from quorum.errors import QuorumError
from quorum.net._announcer import Announcer

POLL_SECONDS = 0.1
"""Seconds between two checks of the configuration, while the server is behind or misses a voter."""

STABLE_POLL_SECONDS = 0.5
"""The poll interval otherwise. Ten checks a second would double an idle follower's CPU time."""

STORE_SECONDS_MAX = 2.0
"""The timeout after which an unanswered address change is retried, in seconds."""


async def maintain_own_address(loop: Loop, announcer: Announcer, nursery: trio.Nursery) -> None:
    """Announce this server's address to the members, and store it whenever it is new."""
    # An address is stored at most once in a term. Otherwise two servers that were started from
    # copies of one directory would overwrite each other's address for ever.
    last_stored: tuple[Term, str] | None = None
    while True:
        statistics = loop.core.statistics()
        announcer.update_membership(statistics.members, statistics.members_index)
        # A cluster that stores no addresses gets them from elsewhere, as a registry does by gossip.
        has_addresses = bool(statistics.members.addresses)
        needs_addresses = has_addresses or not statistics.members.everyone
        is_outside = statistics.searching or statistics.removed
        if needs_addresses and not is_outside:
            announcer.dial_members()
        if has_addresses and statistics.leader is not None and statistics.caught_up:
            announcer.probe_members(nursery)
            if statistics.members.everyone == (statistics.name,):
                announcer.probe_itself(nursery, statistics.server_id)
            address = announcer.new_own_address()
            was_stored = last_stored == (statistics.term, address)
            if address and not was_stored and _may_store_address(statistics):
                with trio.move_on_after(STORE_SECONDS_MAX), suppress(QuorumError):
                    await _store_address(loop, statistics, address)
                    last_stored = statistics.term, address
        is_stable = (
            statistics.leader is not None
            and statistics.caught_up
            and not announcer.unconnected_voters()
        )
        await trio.sleep(STABLE_POLL_SECONDS if is_stable else POLL_SECONDS)


def _may_store_address(statistics: Statistics) -> bool:
    """Return whether this data directory owns the server's name, and no change is under way."""
    owns_name = statistics.vote_counts or statistics.name in statistics.members.learners
    return owns_name and not statistics.members.joint


async def _store_address(loop: Loop, statistics: Statistics, address: str) -> None:
    # The leader keeps the other members' addresses.
    new_members = evolve(statistics.members, addresses=[(statistics.name, address)])
    await loop.pending.change(new_members, statistics.members_index).wait()
    text = "%(server)s has told the cluster that its address is now %(address)s"
    log_event(INFO, "address_changed", text, server=statistics.name, address=address)
