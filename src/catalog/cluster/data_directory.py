"""The data directory of an agent, and what a server saves about its cluster.

    data_dir/
    ├── lock             held while an agent uses the directory
    ├── bootstrap.json   see `catalog.cluster.bootstrap`
    ├── keyring.json     see `catalog.cluster.keyring`
    ├── members.json     see `catalog.cluster.remembered`
    ├── members-wan      see `catalog.wan.pool`
    ├── node-id          see `catalog.config.node_id`
    ├── permissions      see `catalog.features.acl.saved_tokens`
    ├── raft-cluster     see `catalog.cluster.raft_cluster`
    ├── registrations    see `catalog.features.local.persistence`
    └── raft/            see `quorum.storage`

The progress of the bootstrap is on the disk before others learn of it.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio
from attrs import define

import quorum
import quorum.storage
from catalog.cluster.bootstrap import BootstrapState, InitialVoter
from catalog.config.agent import AgentConfig
from catalog.config.saved_files import SavedFile
from catalog.errors import StartError
from quorumkit.system import lock_file

RECORD = "bootstrap.json"
JOURNAL_FILES = "journal-*[0-9]"
"""Matches the files of Raft's journal, except a temporary one that a crash has left."""
REMEDY = "nothing was touched: restore it, or start with an empty directory under a new name"


@define
class DataDirectory:
    """The disk of a server; without a directory everything is lost when it stops."""

    directory: Path | None
    state: BootstrapState

    async def remember(self, state: BootstrapState) -> None:
        """Save the progress of the bootstrap; it is durable when this returns."""
        if self.directory is not None:
            await trio.to_thread.run_sync(_file(self.directory).save, state)
        self.state = state

    def open_storage(self) -> quorum.storage.Storage:
        """Open the storage of Raft; only after the bootstrap."""
        state = self.state
        # A server that was admitted starts with an empty log, and receives the members with it.
        members = quorum.Members(voters=[voter.name for voter in state.voters])
        if self.directory is None:
            return quorum.MemoryStorage(members=members)
        directory = self.directory / "raft"
        # A journal has its members, and warns if it is given those of an earlier time.
        has_journal = any(directory.glob(JOURNAL_FILES))
        return quorum.JournalStorage(
            directory,
            node=state.me.name,
            cluster=state.cluster_id,
            members=None if has_journal else members,
        )


@asynccontextmanager
async def open_data_directory(config: AgentConfig) -> AsyncIterator[DataDirectory]:
    """Lock and read a server's directory; unlock it when the block ends.

    Raises:
        StartError: the directory cannot be used, or belongs to another server.

    """
    blank = BootstrapState(InitialVoter(config.name, secrets.token_hex(8)), config.cluster)
    directory = config.data_dir
    if directory is None or not config.server:
        yield DataDirectory(None, blank)
        return
    try:
        directory.mkdir(parents=True, exist_ok=True)
        lock = lock_file(directory / "lock")
    except BlockingIOError as error:
        raise StartError(
            f"data_dir {directory} is in use by another agent; stop it, or use another one"
        ) from error
    except OSError as error:
        raise StartError(f"data_dir {directory} cannot be used: {error.strerror}") from error
    with lock:
        state = _read(directory, config)
        fresh = state is None or not state.digest
        if fresh and not config.bootstrap_expect and not config.join:
            raise StartError(
                f"data_dir {directory} has no data: say in bootstrap_expect how many servers start "
                f"the cluster, 1, 3 or 5, or in join where the one is that this server is to join"
            )
        home = DataDirectory(directory, blank if state is None else state)
        if state is None:
            await home.remember(blank)
        yield home


def _file(directory: Path) -> SavedFile[BootstrapState]:
    return SavedFile(directory, RECORD, BootstrapState, REMEDY)


def _read(directory: Path, config: AgentConfig) -> BootstrapState | None:
    state = _file(directory).load()
    if state is None:
        if (directory / "raft").exists():
            raise StartError(f"data_dir {directory} has a log, but {RECORD} is missing; {REMEDY}")
        return None
    if (state.me.name, state.cluster) != (config.name, config.cluster):
        raise StartError(
            f"data_dir {directory} belongs to server {state.me.name!r} of cluster "
            f"{state.cluster!r}, not to {config.name!r} of {config.cluster!r}; nothing was "
            f"touched: correct the name, or use another directory"
        )
    return state
