"""The rule for restores: a restored cluster does not replace an original that still has a leader.

Servers, agents and clients follow the newest cluster ID that they meet (`cluster_ids`), and cannot
tell a recovery from a copy. So the restored server asks the original before it reveals its ID.
Its callers know when that is, and whom to ask: `quorum._remote.restored` for fixed addresses, and
`catalog._cluster.restored` for gossip pools.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final, TypeAlias

import trio

from quorumkit._durable_files import write_durably
from quorumkit._net.addresses import Address, format_address
from quorumkit._net.cluster_ids import succeeds

ANSWER_SECONDS_MAX: Final = 3.0
"""A server that is silent for this long counts as lost."""
ELECTION_TIMEOUTS: Final = 4
"""How long an original that answers without a leader may take to elect one."""
REFUSED_FILE: Final = "restore-refused"
"""The file with the ID that was refused. A supervisor restarts a refused server again and again, so
one of its starts will find the original without a quorum, as in a rollout."""

Answers: TypeAlias = Mapping[Address, tuple[str, str | None]]
"""The cluster ID and the leader that each server reports."""


async def why_refused(
    restored_id: str,
    ask: Callable[[], Awaitable[Answers]],
    election_timeout: float = 0,
    directory: Path | None = None,
) -> str:
    """Return why restored data must not be served, or "" if its original has no leader.

    With a `directory`, a refusal lasts for as long as any server of the original answers.
    """
    file = directory and directory / REFUSED_FILE
    was_refused = file and file.exists() and file.read_bytes() == restored_id.encode()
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
            if leader or was_refused:
                if file and not was_refused:
                    write_durably(file, restored_id.encode())
                return _refusal(address, leader)
        if is_last_round or not leaders:
            if file:
                file.unlink(missing_ok=True)
            return ""
        await trio.sleep(election_timeout)


def _refusal(address: Address, leader: str | None) -> str:
    finding = f"reports the leader {leader}" if leader else "still answers"
    return (
        f"the restored cluster is refused, because the original cluster is still running: "
        f"{format_address(address)} {finding}. Disable the restored servers' automatic restarts, "
        f"and check which cluster has the current data. To keep the original, move each restored "
        f"directory aside, and its server can join. To replace the original, stop all of its "
        f"servers, and restart the restored ones. To test a backup, restore it under another "
        f"cluster name, at another address"
    )
