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
        while True:
            theirs = await links.announcer.wait_foreign_member()
            stop_if_superseded(directory_of(loop.storage), loop.core.identity.cluster_id, theirs)


def stop_if_superseded(directory: Path | None, ours: ClusterId, theirs: ClusterId) -> None:
    """Raise `WrongCluster` if their cluster succeeds ours, and keep the server from restarting.

    This blocks, so that no write gets in meanwhile.
    """
    if not succeeds(theirs, ours):
        return
    if directory is not None:
        with suppress(OSError):  # the server must stop even if its disk is full
            write_durably(directory / SUPERSEDED_FILE, theirs.encode())
    raise _superseded_error(ours, theirs)


def refuse_if_superseded(storage: Storage, ours: Statistics) -> None:
    """Raise `WrongCluster` if an earlier run has found that another cluster is the current one."""
    if (directory := directory_of(storage)) is None:
        return
    file = directory / SUPERSEDED_FILE
    if file.exists() and succeeds(successor := file.read_text(), ours.cluster_id):
        raise _superseded_error(ours.cluster_id, successor)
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


def _superseded_error(ours: ClusterId, successor: ClusterId) -> WrongCluster:
    return WrongCluster(
        f"this server has the data of the cluster with ID {ours}, which was recovered "
        f"as {successor}, so it stops with its data intact. Check that the recovered cluster has "
        f"the data that you want to keep. If so, move this directory aside, and start the server "
        f"with `join`. If the recovery was a mistake, stop all servers, and run `quorum recover` "
        f"on the old server with the newest log, with a higher --first-index if the clocks differ"
    )
