"""Applies the rule for restores (`quorumkit._net.restores`) to a server with fixed addresses.

The original's servers and clients find a restored server only at a former member's address. So it
may run anywhere else, and is checked until it has once started at such an address.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from quorum._core.extensions.lineage import first_index_of
from quorum._core.log import Log
from quorum._core.messages import Members
from quorum._remote.core.cluster import KnownCluster, names_by_address
from quorum._remote.core.connection import HelloReply
from quorum._remote.handshakes import handshake_with_all
from quorum.errors import WrongCluster
from quorum.net._tls import BaseTls
from quorumkit._durable_files import write_durably
from quorumkit._net.addresses import WILDCARDS, Address, is_ip_address
from quorumkit._net.restores import ANSWER_SECONDS_MAX, Answers, why_refused

ORIGINAL_FILE: Final = "restored-from"
"""The file that keeps the original's members, because the first start drops them from the log."""


def is_unchecked_restore(log: Log, directory: Path) -> bool:
    """Return whether a restored server has neither passed the check nor rebuilt its cluster."""
    is_alone = len(log.members.everyone) == 1
    return _is_pending(log.members, log) or (is_alone and (directory / ORIGINAL_FILE).exists())


async def check_restored(
    log: Log,
    directory: Path,
    *,
    own: Collection[Address],
    seeds: Sequence[str],
    tls: BaseTls | None,
    election_timeout: float,
) -> None:
    """Raise `WrongCluster` if a server at the `own` addresses would displace a running original."""
    file = directory / ORIGINAL_FILE
    if _is_pending(log.members, log):  # `quorum recover` may have run more than once
        history = map(log.members_at, range(log.last_index, -1, -1))
        write_durably(file, next(one for one in history if not _is_pending(one, log)).to_bytes())
    former = names_by_address(Members.from_bytes(file.read_bytes()))
    cluster = KnownCluster(lambda: seeds)  # unlike a list, a function may give no address
    cluster.refresh()

    async def ask() -> Answers:
        cluster.names |= former
        answers = await handshake_with_all(cluster.names, cluster, tls, ANSWER_SECONDS_MAX)
        replies = {at: reply for at, reply in answers.items() if isinstance(reply, HelloReply)}
        for reply in replies.values():  # the members may have moved since the backup
            former.update(names_by_address(reply.members))
        return {at: (reply.members.cluster_id, reply.leader) for at, reply in replies.items()}

    occupied, restored_id = await ask(), log.members.cluster_id
    if not any(_may_be_same(ours, vacant) for ours in own for vacant in former.keys() - occupied):
        return
    if occupied and (refusal := await why_refused(restored_id, ask, election_timeout, directory)):
        raise WrongCluster(refusal)
    file.unlink()


def _is_pending(members: Members, log: Log) -> bool:
    """Return whether these are the members of a restored cluster that has never started."""
    return first_index_of(members.cluster_id) > log.last_index


def _may_be_same(one: Address, other: Address) -> bool:
    """Return false only if two addresses certainly differ. A name or a wildcard may be any host."""
    known_hosts = {
        host for host, _ in (one, other) if is_ip_address(host) and host not in WILDCARDS
    }
    return one[1] == other[1] and len(known_hosts) <= 1
