"""Turns the data of one server into a new cluster, in two steps (see `extensions.lineage`).

1. `quorum recover` or `quorum backup` appends a configuration with the new cluster ID to the log.
2. At its next start the server applies the whole log, notifies the state machine, and replaces the
   log with a snapshot at the new cluster's first index. The tools cannot do that without the state
   machine. Nothing is served meanwhile, and after a crash this step starts over.
"""

from __future__ import annotations

from contextlib import closing
from contextvars import Context
from logging import WARNING
from time import time_ns

from attrs import evolve

from quorum._config import Config
from quorum._core.effects import Persist
from quorum._core.events import Recovered
from quorum._core.extensions.lineage import FIRST_INDEX_MAX, first_index_of, recovered_id
from quorum._core.log import Log
from quorum._core.messages import Entries, Index, Kind, Members, NodeId, SnapshotMark
from quorum._log import log_event
from quorum._machine.state_machine import SnapshotData
from quorum._server.applying.applier import Applier
from quorum._server.applying.machine_host import CHECKPOINT, MachineHost, is_checkpoint
from quorum._server.applying.offloader import Offloader
from quorum._server.applying.snapshot_taker import SnapshotTaker
from quorum._server.counters import Counters
from quorum._server.futures import PendingTasks
from quorum._server.inbox import Inbox
from quorum.errors import ConfigError, MachineFailed, StorageError
from quorum.storage import Storage

TERM_INCREMENT = 1 << 20
"""Added to the survivor's term, so that the new terms lie above those of the lost servers."""


def begin_recovery(
    stored: Recovered, node: NodeId | None, members: Members, first_index: Index | None
) -> Persist:
    """Return the write that makes `members` a new cluster with the data of the server `node`.

    Raise `ConfigError` if that server is not a voter, or if `first_index` is not beyond its log.
    """
    if not members.voters or (node is not None and node not in members.voters):
        raise ConfigError(
            f"the data belongs to {node!r}, which the new voters leave out: it is the only server "
            f"that has the data"
        )
    log = Log(stored.mark, stored.entries, stored.base_term)
    old_id = log.members.cluster_id
    index = time_ns() // 1000 if first_index is None else first_index
    highest_index = max(log.last_index + 1, first_index_of(old_id))
    if not highest_index < index <= FIRST_INDEX_MAX:
        raise ConfigError(
            f"the new log cannot begin at index {index}, which must be above {highest_index} and "
            f"below 2**60: correct this machine's clock, or give the first index"
        )
    addresses = dict(log.members.addresses) | dict(members.addresses)
    new = evolve(
        members,
        addresses=[pair for pair in addresses.items() if pair[0] in members.everyone],
        cluster_id=recovered_id(old_id, index),
        server_ids=(),
    )
    term = stored.term + TERM_INCREMENT
    kinds = bytes([Kind.MEMBERS])
    entry = Entries(log.last_index + 1, (term,), (log.last_stamp,), kinds, (new.to_bytes(),))
    return Persist(0, term, None, entry)


async def finish_recovery(
    id: NodeId, host: MachineHost, storage: Storage, stored: Recovered
) -> Recovered:
    """Complete a recovery if one was begun, and return the state with which the server starts."""
    mark = _first_mark(stored)
    if mark is None:
        return stored
    is_notified = host.index == mark.index  # a machine on disk got this far before a crash
    if not is_notified:
        inbox = Inbox()
        taker = SnapshotTaker(host, storage, Offloader(fork=False), inbox, Counters())
        applier = Applier(host, storage, PendingTasks(Config()), inbox, taker)
        if await _has_state_outside_log(host, storage, stored):
            await _adopt_state(id, host, applier, stored)
        else:
            await applier.replay(stored)

    def notify_machine() -> SnapshotData:
        if not is_notified:
            # In an empty context, like commands.
            Context().run(host.machine.after_recovery, mark.index, mark.stamp)
        host.sync(mark.index)
        return host.machine.snapshot() if host.directory is None else CHECKPOINT

    try:
        await storage.save_snapshot(mark, await host.call_on_whole_state(notify_machine))
    except StorageError:
        raise
    except Exception as error:
        raise MachineFailed(
            f"the state machine raised {error!r:.400} while the recovery was completed; the data "
            f"is unchanged: correct the machine, then restart"
        ) from error
    (await storage.open_snapshot(mark)).close()  # it is read back before it replaces the log
    await storage.persist([Persist(0, stored.term, stored.vote, reset=mark)])
    log_event(
        WARNING,
        "recovered",
        "%(server)s begins the recovered cluster with ID %(cluster_id)s at index %(index)d",
        server=id,
        cluster_id=mark.members.cluster_id,
        index=mark.index,
    )
    return evolve(stored, mark=mark, entries=Entries(mark.index + 1), base_term=mark.term)


async def _has_state_outside_log(host: MachineHost, storage: Storage, stored: Recovered) -> bool:
    """Return whether an on-disk state machine has an intact state that is not within the log.

    A file-level copy of a running server reads the journal earlier or later than that state.
    """
    if host.index >= stored.entries.last:  # the last entry is that of the recovery
        return True
    if not 0 < host.index < stored.mark.index:
        return False
    with closing(await storage.open_snapshot(stored.mark)) as snapshot:
        return await is_checkpoint(snapshot)


async def _adopt_state(id: NodeId, host: MachineHost, applier: Applier, stored: Recovered) -> None:
    """Continue from the state machine's own state, plus any log entries that follow on from it."""
    index = host.index
    entries = stored.entries
    log = Log(stored.mark, entries, stored.base_term)
    if entries.first <= index + 1 <= entries.last:
        await applier.resume(evolve(stored.mark, index=index))
        await applier.replay_entries(entries.slice(index + 1, entries.last + 1))
        return
    await applier.resume(evolve(log.mark_at(entries.last), index=index))
    log_event(
        WARNING,
        "log_discarded",
        "%(server)s recovers its state as of entry %(index)d, and discards its log, which ends at "
        "entry %(last)d but does not continue that state. Writes after entry %(index)d are lost",
        server=id,
        index=index,
        last=entries.last - 1,
    )


def _first_mark(stored: Recovered) -> SnapshotMark | None:
    """Return the mark of the new cluster's first snapshot; None if no recovery is under way."""
    entries = stored.entries
    ends_with_members = entries.kinds[-1:] == bytes([Kind.MEMBERS])
    if not ends_with_members:
        return None
    index = first_index_of(Members.from_bytes(entries.payloads[-1]).cluster_id)
    if index <= entries.last:
        return None
    last = Log(stored.mark, entries, stored.base_term).mark_at(entries.last)
    return evolve(last, index=index, members_index=index)
