"""The rule for restores: a restored cluster does not replace an original that still has a leader.

Servers, agents and clients follow the newest cluster ID that they meet (`cluster_ids`), and cannot
tell a recovery from a copy. So the restored server asks the original before it reveals its ID.
Its callers know when that is, and whom to ask: `quorum._remote.restored` for fixed addresses, and
`catalog._cluster.restored` for gossip pools.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeAlias

import trio

from quorumkit._net.addresses import Address, format_address
from quorumkit._net.cluster_ids import succeeds

ANSWER_SECONDS_MAX: Final = 3.0
"""A server that is silent for this long counts as lost."""
ELECTION_TIMEOUTS: Final = 4
"""How long an original that answers without a leader may take to elect one. A supervisor restarts a
refused server again and again, so one of its starts will coincide with an election."""

Answers: TypeAlias = Mapping[Address, tuple[str, str | None]]
"""The cluster ID and the leader that each server reports."""


async def why_refused(
    restored_id: str, ask: Callable[[], Awaitable[Answers]], election_timeout: float
) -> str:
    """Return why a restored server must stop, or an empty string if its original has no leader."""
    deadline = trio.current_time() + ELECTION_TIMEOUTS * election_timeout
    while True:
        is_last_round = trio.current_time() >= deadline
        # An address may have passed to an unrelated cluster, or to the restored one.
        leaders = {
            address: leader
            for address, (cluster_id, leader) in (await ask()).items()
            if succeeds(restored_id, cluster_id)
        }
        for address, leader in leaders.items():
            if leader is not None:
                return (
                    f"this server stops, because it has restored data, and the original cluster is "
                    f"still running: {format_address(address)} reports the leader {leader}. Check "
                    f"there that the original has the current data. If so, move this server's "
                    f"directory aside, and it can join the original. To replace the original, "
                    f"stop all of its servers first. To test a backup, restore it under another "
                    f"cluster name, at another address"
                )
        if is_last_round or not leaders:
            return ""
        await trio.sleep(election_timeout)
