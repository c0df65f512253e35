"""Stops a server whose cluster has been replaced by a recovery or a restore.

Otherwise a majority of the old servers would revive the old cluster just by booting. Only a member
that this server has dialed at its configured address counts, never a caller. A recovered server
also dials its former members, because the backup may have been restored there too.

The finding is saved in a file, because the successor may be unreachable at the next start.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from quorum._core.extensions.lineage import first_index_of
from quorum._core.messages import ClusterId, Members
from quorum._core.raft import Statistics
from quorum._server.loop import Loop
from quorum.errors import WrongCluster
from quorum.net._tcp import TcpLinks
from quorum.storage import Storage
from quorum.storage._acceptance import directory_of
from quorumkit._durable_files import write_durably
from quorumkit._net.addresses import parse_address
from quorumkit._net.cluster_ids import succeeds
from quorumkit._tasks.nursery import background_tasks

SUPERSEDED_FILE: Final = "superseded"
"""The file in the data directory that contains the successor's cluster ID."""
REFUSED_FILE: Final = "restore-refused"
"""The file in which 0.9 saved the ID of a restored cluster whose original was still running."""


def note_former_members(links: TcpLinks, former: Members) -> None:
    """Give the links the addresses in a backup, which its restore drops from the log."""
    for name, address in former.addresses:
        if name not in links.peer_addresses:
            with suppress(ValueError):  # the original may have had another transport
                links.look_for(name, parse_address(address))


async def stop_when_superseded(loop: Loop, links: TcpLinks) -> None:
    """Raise `WrongCluster` once a member turns out to belong to this cluster's successor."""
    async with background_tasks() as nursery:
        if first_index_of(loop.core.identity.cluster_id):
            for name in links.peer_addresses:
                nursery.start_soon(links.announcer.probe_former_member, name)
        theirs = ""
        while not succeeds(theirs, loop.core.identity.cluster_id):
            theirs = await links.announcer.wait_foreign_member()
        record_successor(directory_of(loop.storage), theirs)
    raise _superseded_error(loop.core.statistics(), theirs)


def record_successor(directory: Path | None, successor: ClusterId) -> None:
    """Keep a server from starting again. This blocks, so that no write gets in meanwhile."""
    if directory is not None:
        with suppress(OSError):  # the server must stop even if its disk is full
            write_durably(directory / SUPERSEDED_FILE, successor.encode())


def refuse_if_superseded(storage: Storage, ours: Statistics) -> None:
    """Raise `WrongCluster` if an earlier run has found that another cluster is the current one."""
    if (directory := directory_of(storage)) is None:
        return
    file = directory / SUPERSEDED_FILE
    if file.exists() and succeeds(successor := file.read_text(), ours.cluster_id):
        raise _superseded_error(ours, successor)
    # 0.9 left outdated refusals beside the journal. A registry's, one level up, is always current.
    has_grown = len(ours.members.everyone) > 1 and ours.last_index > first_index_of(ours.cluster_id)
    is_pending = (directory / "restored-from").exists() and not has_grown
    file = (directory if is_pending else directory.parent) / REFUSED_FILE
    if file.exists() and file.read_text() == ours.cluster_id:
        raise WrongCluster(
            f"{ours.name} does not start, because quorumkit 0.9 refused its restored data while "
            f"the original cluster was running. To keep the original, move {file.parent} aside. To "
            f"stop and replace the original, run `quorum recover` on that directory"
        )


def _superseded_error(ours: Statistics, successor: ClusterId) -> WrongCluster:
    return WrongCluster(
        f"{ours.name} has the data of the cluster with ID {ours.cluster_id}, which was recovered "
        f"as {successor}, so it stops with its data intact. Check that the recovered cluster has "
        f"the data that you want to keep. If so, move this directory aside, and start the server "
        f"with `join`. If the recovery was a mistake, stop all servers, and run `quorum recover` "
        f"on the old server with the newest log, with a higher --first-index if the clocks differ"
    )
