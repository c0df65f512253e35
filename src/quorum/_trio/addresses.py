"""Keeps a server's own address in the configuration current; see `quorum.net._addresses`."""

from __future__ import annotations

from contextlib import suppress
from logging import INFO

import trio
from attrs import evolve

from quorum._core.messages import Term
from quorum._core.raft import Statistics
from quorum._log import log_event
from quorum._trio.loop import Loop
from quorum.errors import QuorumError
from quorum.net._announcer import Announcer

POLL_SECONDS = 0.1
"""Seconds between two looks at the configuration, while the server is behind or misses a voter."""

SETTLED_POLL_SECONDS = 0.5
"""The same at other times. Ten looks a second would double the CPU time of an idle follower."""

STORE_SECONDS_MAX = 2.0
"""Seconds after which a change of the address that has got no answer is given up, and repeated."""


async def keep_address(loop: Loop, announcer: Announcer, nursery: trio.Nursery) -> None:
    """Announce this server's address to the members, and store it whenever it is new."""
    # An address is stored at most once in a term. Otherwise two servers that were started from
    # copies of one directory would overwrite each other's address for ever.
    claimed: tuple[Term, str] | None = None
    while True:
        now = loop.core.statistics()
        announcer.follow(now.members, now.members_index)
        # A cluster that stores no addresses gets them from elsewhere, as a registry does by gossip.
        has_addresses = bool(now.members.addresses)
        if (has_addresses or not now.members.everyone) and not (now.searching or now.removed):
            announcer.call_members()
        if has_addresses and now.leader is not None and now.caught_up:
            announcer.probe_members(nursery)
            if now.members.everyone == (now.id,):
                announcer.probe_itself(nursery, now.server_id)
            address = announcer.new_own_address()
            if address and _may_store(now) and claimed != (now.term, address):
                with trio.move_on_after(STORE_SECONDS_MAX), suppress(QuorumError):
                    await _store(loop, now, address)
                    claimed = now.term, address
        is_settled = now.leader is not None and now.caught_up and not announcer.unconnected_voters()
        await trio.sleep(SETTLED_POLL_SECONDS if is_settled else POLL_SECONDS)


def _may_store(now: Statistics) -> bool:
    """Return whether this data directory owns the server's name, and no change is under way."""
    return (now.vote_counts or now.id in now.members.learners) and not now.members.joint


async def _store(loop: Loop, now: Statistics, address: str) -> None:
    moved = evolve(now.members, addresses=[(now.id, address)])  # the leader keeps the others
    await loop.pending.change(moved, now.members_index).wait()
    text = "%(server)s has told the cluster that its address is now %(address)s"
    log_event(INFO, "address_changed", text, server=now.id, address=address)
