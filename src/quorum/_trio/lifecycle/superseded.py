"""Stops a server whose cluster has been replaced by a recovery or a restore.

Otherwise a majority of the old servers would revive the old cluster just by booting. Only a member
that this server has dialed at its configured address counts, never a caller: a restored server may
run anywhere, but takes such an address only if it finds no leader (`quorumkit._net.restores`).

The finding is saved in a file, because the successor may be unreachable at the next start.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from quorum._core.messages import ClusterId
from quorum._core.raft import Statistics
from quorum._trio.loop import Loop
from quorum.errors import WrongCluster
from quorum.net._announcer import Announcer
from quorum.storage import Storage
from quorum.storage._acceptance import directory_of
from quorumkit._durable_files import write_durably
from quorumkit._net.cluster_ids import succeeds

SUPERSEDED_FILE: Final = "superseded"
"""The file in the data directory that contains the successor's cluster ID."""


async def stop_when_superseded(loop: Loop, announcer: Announcer) -> None:
    """Raise `WrongCluster` once a member turns out to belong to this cluster's successor."""
    while True:
        theirs = await announcer.wait_foreign_member()
        ours = loop.core.statistics()
        if succeeds(theirs, ours.cluster_id):
            break
    file = _marker_path(loop.storage)
    if file is not None:
        with suppress(OSError):  # the server must stop even if its disk is full
            write_durably(file, theirs.encode())  # it blocks, so no write gets in
    raise _superseded_error(ours, theirs, file)


async def refuse_if_superseded(storage: Storage, ours: Statistics) -> None:
    """Raise `WrongCluster` if an earlier run has found the successor of this server's cluster."""
    file = _marker_path(storage)
    if file is not None and file.exists():
        successor = await trio.Path(file).read_text()
        if succeeds(successor, ours.cluster_id):  # else this directory was recovered since
            raise _superseded_error(ours, successor, file)


def _marker_path(storage: Storage) -> Path | None:
    directory = directory_of(storage)
    return directory and directory / SUPERSEDED_FILE


def _superseded_error(ours: Statistics, successor: ClusterId, file: Path | None) -> WrongCluster:
    undo = f"move {file} aside, " if file else ""
    return WrongCluster(
        f"{ours.id} has the data of the cluster with ID {ours.cluster_id}, which was recovered as "
        f"{successor}, so it stops with its data intact. Check that the recovered cluster has the "
        f"data that you want to keep. If so, move this directory aside, and start the server with "
        f"`join`. If the recovery was a mistake, stop the recovered servers, move their "
        f"directories aside, {undo}and restart all servers and clients"
    )
