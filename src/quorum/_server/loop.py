"""The driver's main loop: collect events, step the core, and perform its effects.

Other tasks do all the waiting, so an iteration (a turn) is short. It blocks only for a write that
is faster than a task switch (see `storage_writer`). If an effect completes immediately, the core
receives its event in another step of the same turn.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from logging import ERROR, INFO, WARNING
from math import inf
from typing import Any, assert_never

import trio

from quorum._config import Config
from quorum._core.effects import (
    Admit,
    Announce,
    Answer,
    Apply,
    Effect,
    Persist,
    Refuse,
    Report,
    Restore,
    Role,
    Send,
    SendSnapshot,
    Snapshot,
    Trim,
)
from quorum._core.events import (
    ChunkReceived,
    Event,
    LocalPause,
    PeerStopped,
    Received,
    SearchEnded,
    SnapshotArrived,
    StateDiscarded,
)
from quorum._core.extensions.comparison import DIVERGENCE_EVENTS
from quorum._core.extensions.schemas import SCHEMAS_CHANGED
from quorum._core.messages import (
    Entries,
    Identity,
    InstallSnapshot,
    Kind,
    Members,
    NodeId,
    ServerId,
    SnapshotMark,
    Term,
)
from quorum._core.raft import Raft
from quorum._core.snapshots import stagger_position
from quorum._log import log_event
from quorum._machine.command_code import CommandCode, UnreadableCall
from quorum._machine.state_machine import SnapshotData
from quorum._server.applying.applier import Applier, MachineEffect
from quorum._server.applying.digest_taker import DigestTaker, SnapshotCheck
from quorum._server.applying.machine_host import MachineHost
from quorum._server.applying.offloader import Offloader
from quorum._server.applying.recorder import Recorder
from quorum._server.applying.snapshot_taker import SnapshotTaker
from quorum._server.counters import Counters
from quorum._server.full_disk import FullDisk
from quorum._server.futures import PendingTasks
from quorum._server.inbox import Inbox
from quorum._server.lease_reads import LeaseReads
from quorum._server.snapshot_sender import SnapshotSender
from quorum._server.storage_writer import StorageWriter
from quorum.errors import MachineFailed, QuorumError, Stopped
from quorum.net._link import FindsCluster, Link
from quorum.pending._futures import MakeError
from quorum.storage import IncomingSnapshot, Storage, StoredSnapshot
from quorumkit._errors import first_error

DURABLE_POLL_SECONDS = 0.01
"""Seconds between two checks whether the log has durably adopted the leader's snapshot."""

SEARCH_TIMEOUTS = 3
"""Election timeouts for which an initial voter with an empty log listens for its former cluster.

A leader calls it at each heartbeat, and a voter without a leader within two election timeouts.
"""

STEPS_PER_TIMEOUT = 4
"""The core steps at least this often in an election timeout, so that a late step shows a pause."""

DIGEST_REQUEST_TIMEOUTS = 6
"""Election timeouts for which a server that has caught up expects the leader to order a digest.

A periodic one would only delay that. The limit keeps it from waiting for ever.
"""


class Loop:
    """Connects one core to its storage, state machine and link. It is the link's `Receiver`."""

    closed_at: float = -inf
    """When the loop stopped handling messages, once it `is_closed`."""
    nursery: trio.Nursery
    """The nursery of the loop's tasks, from `start` on."""

    def __init__(
        self,
        core: Raft,
        host: MachineHost,
        *,
        storage: Storage,
        links: Link,
        config: Config,
        check: int = 0,
        code: CommandCode | None = None,
    ) -> None:
        """If `code` is given, a `Recorder` is created."""
        statistics = core.statistics()
        self.id: NodeId = statistics.name
        self.core = core
        self.host = host
        self.config = config
        self.counters: Counters = Counters()
        self.inbox: Inbox = Inbox()
        self.lease_reads: LeaseReads = LeaseReads(core)
        self.pending: PendingTasks = PendingTasks(config)
        self.pending.on_request = self._on_request
        self.pending.silent_voters = lambda: core.statistics().silent
        self.storage = storage
        self._connect_machine(check, code)
        self.role_state: Announce = Announce(Role.FOLLOWER, statistics.term, None)
        """The latest announcement of role, term and leader."""
        self.role_changed: trio.Event = trio.Event()
        """An event that is set, and then replaced, at each new announcement."""
        self.divergence_changed: trio.Event = trio.Event()
        """Set when this server has diverged, and when that ends (see `divergence`)."""
        self.failure: Exception | None = None
        """The error that stopped the server, if any."""
        self.state_discarded: trio.Event = trio.Event()
        self.failure_without_state: MachineFailed | None = None
        """See `request_leader_snapshot`."""
        self.last_led_term: Term = 0
        """The last term in which this server has led since it started."""
        self.is_closed: bool = False
        self._scopes: list[trio.CancelScope] = []
        self.is_shielded: bool = False
        self._is_idle = False
        """True if the loop sleeps and has not failed, so that a message can be handled inline."""
        self._now = trio.lowlevel.current_clock().current_time
        self._last_lagging_at = self._now()
        self._next_step_deadline = inf
        """If the next step comes later than this, the delay was a pause of this server."""
        self._last_leader: NodeId | None = None
        self.full_disk: FullDisk = FullDisk(
            core,
            self.applier,
            self.snapshots,
            self.inbox,
            config,
            refuses_commands=host.directory is None,
        )
        self._writer = StorageWriter(storage, self._deliver, self.full_disk.reclaim_space)
        self._sender = SnapshotSender(
            self.id,
            self.core,
            storage,
            links,
            self.snapshots,
            self.inbox,
            self.counters,
            export=self.export if host.directory else None,
        )
        self.links = links
        self._stop: Callable[[], None] | None = None

    def _connect_machine(self, check: int, code: CommandCode | None) -> None:
        """Make the parts that apply entries, and that take snapshots and digests."""
        host = self.host
        storage = self.storage
        offloader = Offloader(fork=self.config.fork)
        self.offloader = offloader
        self.digests: DigestTaker | None = None
        self.recorder: Recorder | None = None
        if host.machine.has_digest and host.observer is None:
            self.digests = digests = DigestTaker(
                host, offloader, self.inbox, every=check, is_needed=self._needs_digests
            )
            if code is not None:
                self.recorder = Recorder(code, storage, digests, self.core)
                digests.on_digest = self.recorder.digested
        self.snapshots: SnapshotTaker = SnapshotTaker(
            host,
            storage,
            offloader,
            self.inbox,
            self.counters,
            stagger_rank=self._snapshot_stagger_rank,
            wait_for_trims=lambda: self._writer.wait_for_trims(),  # noqa: PLW0108 - created later
        )
        self.applier: Applier = Applier(
            host,
            storage,
            self.pending,
            self.inbox,
            self.snapshots,
            digests=self.digests,
            recorder=self.recorder,
            wait_durable=self._wait_durable,
            on_unreadable_call=self.on_unreadable_call,
            is_caught_up=lambda: self.core.statistics().caught_up,
        )

    def enable_snapshot_check(self, digest_with_check: Callable[[Any], SnapshotData]) -> None:
        """Make each digest also show whether the state can be saved; see `SnapshotCheck`."""
        if self.digests is not None:
            self.digests.snapshot_check = SnapshotCheck(digest_with_check, self.snapshots.request)

    def set_watched(self, *, is_watched: bool) -> None:
        """Say whether watches wait here. Reads tell the leader, which then makes commit offers."""
        is_new = is_watched and not self.pending.has_watches
        self.pending.has_watches = is_watched
        if is_new and self.role_state.role is not Role.LEADER:
            with suppress(QuorumError):  # then the next read tells it
                self.pending.read()

    def on_unreadable_call(self, error: UnreadableCall) -> None:
        """Request the leader's snapshot, or else raise the error."""
        # A state that differs must be backed up or chosen, so it is never just discarded.
        if self.recorder is None or self.recorder.divergence is not None:
            raise error
        self.request_leader_snapshot(str(error), error)

    def request_leader_snapshot(self, problem: str, failure: MachineFailed) -> None:
        """Discard the state. The server stops with `failure` if no other one can replace it."""
        if self.core.statistics().members.voters == (self.id,):
            raise failure
        text = "%(server)s takes the state from the leader, because %(problem)s"
        log_event(WARNING, "replay_differs", text, server=self.id, problem=problem)
        self.applier.discard_state()
        self.inbox.put(StateDiscarded())
        self.failure_without_state = failure
        self.state_discarded.set()

    # Start and stop.

    async def start(self, nursery: trio.Nursery, *, stop: Callable[[], None]) -> None:
        """Start all parts; call `stop` when one of them fails."""
        self.nursery = nursery
        self._stop = stop
        self._register_addresses(self.core.statistics().members)
        await nursery.start(self._run_links)
        for part in (self.inbox.run, self._writer.run, self.applier.run, self._run):
            nursery.start_soon(self.supervise, part)
        nursery.start_soon(self.supervise, self._discover_cluster)
        if self.recorder is not None:
            nursery.start_soon(self.supervise, self.recorder.keep_synced)
            nursery.start_soon(self.supervise, self.recorder.digest_after_answers)

    def shield(self, *, is_on: bool) -> None:
        """Protect all tasks of the loop from cancellation, or end that protection.

        A leader whose `async with` block is cancelled needs them to transfer its leadership.
        """
        self.is_shielded = is_on
        for scope in self._scopes:
            scope.shield = is_on

    def close(self, error: MakeError) -> None:
        """Stop the loop, and fail all pending and future requests."""
        self.is_closed = True
        self._is_idle = False
        self.closed_at = self._now()
        self.shield(is_on=False)
        self.role_state = Announce(Role.FOLLOWER, self.role_state.term, None)
        self.pending.close(error)
        self.applier.close(error)
        self.snapshots.close(error)
        self.role_changed.set()
        self.lease_reads.close()

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Apply no entries during the block; raise `Stopped` if the server stops before it."""
        self.pending.raise_if_closed()
        async with self.applier.paused():
            self.pending.raise_if_closed()
            yield

    async def _run_links(self, *, task_status: trio.TaskStatus[None]) -> None:
        await self.supervise(lambda: self.links.run(self, task_status=task_status))

    async def _discover_cluster(self) -> None:
        """Look for an existing cluster, if this server could bootstrap one."""
        statistics = self.core.statistics()
        initial_voters = statistics.members.voters
        if not initial_voters or statistics.last_index > 0:
            return
        if isinstance(self.links, FindsCluster):
            self.inbox.put(SearchEnded(*await self.links.find_cluster(initial_voters) or ()))
        else:  # the core notices any message of a cluster meanwhile
            await trio.sleep(SEARCH_TIMEOUTS * self.config.election_timeout)
            self.inbox.put(SearchEnded())

    async def supervise(self, part: Callable[[], Awaitable[None]]) -> None:
        """Run one of the server's tasks. If it raises an exception, stop the server."""
        try:
            with trio.CancelScope(shield=self.is_shielded) as scope:
                self._scopes.append(scope)
                await part()
        except* Exception as errors:  # noqa: BLE001 - raised again by open_server
            self._fail(errors)  # `except*` catches the errors even if a cancellation came with them

    def _fail(self, error: Exception) -> None:
        if self.failure is None:
            self.failure = failure = first_error(error)
            log_event(
                ERROR, "stopped", "%(server)s stops: %(error)s", server=self.id, error=str(failure)
            )
            self.close(lambda: _failure_for_caller(failure))
        assert self._stop is not None
        self._stop()

    # The main loop.

    async def _run(self) -> None:
        inbox = self.inbox
        pending = self.pending
        while self.failure is None:
            self._step_core([*inbox.take(), *pending.gather()])
            await inbox.wait()
            if pending.deadline <= self._now():
                pending.expire(self._now())

    def _needs_digests(self) -> bool:
        statistics = self.core.statistics()
        if not statistics.caught_up:
            self._last_lagging_at = self._now()
        timeout = DIGEST_REQUEST_TIMEOUTS * self.config.election_timeout
        if statistics.awaits_agreement and self._now() < self._last_lagging_at + timeout:
            return False
        if self.recorder is not None and self.recorder.needs_digest:
            return True
        if self.digests is not None and self.digests.needs_snapshot_check:
            return True
        return len(statistics.members.everyone) > 1

    async def _wait_durable(self, mark: SnapshotMark) -> None:
        """Wait until a restart would begin from this snapshot of the leader."""
        while self.core.statistics().durable < mark.index or self._writer.is_trimming:  # noqa: ASYNC110 - no event
            await trio.sleep(DURABLE_POLL_SECONDS)

    def _snapshot_stagger_rank(self) -> int:
        return stagger_position(self.id, self.core.statistics().members)

    def _on_request(self) -> None:
        """Wake the loop for a new request, or step the core at once if there is only one caller."""
        self.applier.flush_batch()
        if self._is_idle and self.pending.has_lone_caller() and not self.inbox.has_work:
            self._deliver(self.pending.gather())
            # If the request is still pending, its reply will wake the loop. If it has finished
            # already, wake the loop now, so that the next requests are batched. Otherwise each of
            # many callers would seem to be the only one, and get a step of its own.
            if len(self.pending):
                return
        self.inbox.wake()

    @trio.lowlevel.enable_ki_protection
    def _deliver(self, events: Sequence[Event]) -> None:
        """Give events to the core. An idle server steps inline, which saves a task switch."""
        if self.inbox.has_work or not self._is_idle:
            if self.failure is None:
                self.inbox.extend(events)
            return
        try:
            self._step_core(events)
        except Exception as error:  # noqa: BLE001 - open_server raises it, instead of this task
            self._fail(error)

    def _step_core(self, events: Sequence[Event]) -> None:
        """Step the core and perform its effects, until no immediate events are left."""
        self._is_idle = False
        machine_effects: list[MachineEffect] = []
        while True:
            now = self._now()
            if now > self._next_step_deadline:
                events = (LocalPause(now - self._next_step_deadline), *events)
            self._next_step_deadline = now + self.config.election_timeout / STEPS_PER_TIMEOUT
            effects = self.core.step(events, now=now)
            self.lease_reads.after_step()  # before an acknowledgement or commit leaves this server
            self.counters.steps += 1
            events = self._perform(effects, machine_effects) if effects else ()
            # Apply last, so that no message waits for the state machine.
            if machine_effects and not events:
                events = self._run_machine(machine_effects)
                machine_effects = []
            if not events:
                break
        self.inbox.set_alarm(
            min(self.core.deadline, self.pending.deadline, self._next_step_deadline), now
        )
        self._is_idle = True

    def _perform(
        self, effects: Sequence[Effect], machine_effects: list[MachineEffect]
    ) -> Sequence[Event]:
        """Perform effects, and return the `Persisted` event if the write is already durable.

        Effects for the state machine are only appended to `machine_effects`, which the caller
        performs last.
        """
        sends: list[Send] = []
        persist: Persist | None = None
        for effect in effects:  # comparing types is much faster than `match`
            if type(effect) is Send:
                sends.append(effect)
            elif type(effect) is Answer:
                self.pending.answer(effect.tag, effect.index)
            elif type(effect) is Persist:
                persist = effect
            elif type(effect) is Admit:
                self.pending.admit(effect.tag, effect.first, effect.term)
            elif isinstance(effect, (Apply, Restore, Snapshot)):
                machine_effects.append(effect)
            else:
                self._perform_rare(effect)
        if persist is not None and persist.entries is not None:
            self.counters.entries_written += len(persist.entries.terms)
            self._learn_addresses(persist.entries)  # before messages go to new members
        if sends:  # first, so that the others' disks work while ours does (thesis 10.2.1)
            self.counters.messages_sent += len(sends)
            self.links.send(sends)
        if persist is None:
            return ()
        self.counters.writes += 1
        return self._writer.persist(persist)

    def _perform_rare(self, effect: Refuse | Announce | SendSnapshot | Trim | Report) -> None:
        match effect:
            case Refuse():
                self.pending.refuse(effect)
            case Announce():
                self._on_role_change(effect)
            case SendSnapshot():
                self._sender.start(effect, self.nursery)
            case Trim():
                self._writer.trim(effect)
            case Report(event, text, warning):
                if event in DIVERGENCE_EVENTS:
                    self._on_divergence_changed()
                elif event == SCHEMAS_CHANGED and self.recorder is not None:
                    self.recorder.code.on_member_schemas(self.core.member_schemas)
                level = WARNING if warning else INFO
                log_event(level, event, "%(server)s %(detail)s", server=self.id, detail=text)
            case _ as never:
                assert_never(never)

    def _on_divergence_changed(self) -> None:
        self.divergence_changed.set()
        if self.recorder is not None:
            self.recorder.divergence = self.core.statistics().divergence
            self.recorder.write()

    def _run_machine(self, machine_effects: Sequence[MachineEffect]) -> list[Event]:
        events: list[Event] = []
        for effect in machine_effects:
            if type(effect) is Apply:
                self.counters.entries_applied += len(effect.entries.terms)
            events += self.applier.perform(effect)
        return events

    def _on_role_change(self, new: Announce) -> None:
        old = self.role_state
        if old.leader is not None and (old.leader, old.term) != (new.leader, new.term):
            # The leader that appended the pending commands is gone, so their outcome is in doubt.
            self.pending.doubt(trio.current_time())
        statistics = self.core.statistics()
        if old.role is not Role.LEADER and statistics.removed:
            self.pending.server_removed()
        # A sole voter has no other server to send its callers to.
        if statistics.stalled and len(statistics.members.voters) > 1:
            self.pending.disk_stalled()
        if new.role is not Role.LEADER:
            self._sender.cancel()
        else:
            self.last_led_term = new.term
        if new.leader not in (None, self._last_leader):
            self._last_leader = new.leader
            self.counters.leader_changes += 1
        self.role_state = new
        self.role_changed.set()
        self.role_changed = trio.Event()
        text = "%(server)s is %(role)s, term %(term)d"
        if new.leader != self.id:
            text += ", the leader is %(leader)s" if new.leader else ", no leader is known"
        log_event(
            INFO,
            "announced",
            f"{text} (%(reason)s)" if new.reason else text,
            server=self.id,
            role=new.role.value,
            term=new.term,
            leader=new.leader,
            reason=new.reason,
        )

    def _learn_addresses(self, entries: Entries) -> None:
        """Give the link the addresses of each configuration as soon as it is appended."""
        if not entries.only_commands():
            for _, payload in entries.of_kind(Kind.MEMBERS):
                self._register_addresses(Members.from_bytes(payload))

    def _register_addresses(self, members: Members) -> None:
        for peer, address in members.addresses:
            if peer != self.id:
                self.links.learn(peer, address)

    # Callbacks of the link, and snapshot transfer.

    @property
    def identity(self) -> Identity:
        """See `Receiver.identity`."""
        return self.core.identity

    def received(self, events: Sequence[Received]) -> None:
        """See `Receiver.received`."""
        self.counters.messages_received += len(events)
        self._deliver(events)

    def chunk_received(self, peer: NodeId, server_id: ServerId = "") -> None:
        """See `Receiver.chunk_received`."""
        self.inbox.put(ChunkReceived(peer, server_id))

    def stopped(self, peer: NodeId) -> None:
        """See `Receiver.stopped`."""
        self.inbox.put(PeerStopped(peer))

    async def export(self) -> tuple[SnapshotMark, StoredSnapshot]:
        """Open a snapshot of a state machine on disk, from which a follower can join the log."""
        while True:
            await self.applier.wait(self.core.snapshot_mark.index)
            index, open_export = await self.host.begin_export()
            # Try again if a snapshot from the leader has replaced the log meanwhile.
            if index >= self.core.snapshot_mark.index:
                return self.core.mark_at(index), await open_export()

    async def receive_snapshot(self, mark: SnapshotMark) -> IncomingSnapshot:
        """See `Receiver.receive_snapshot`."""
        return await self.storage.receive_snapshot(mark)

    async def snapshot_received(
        self, sender: NodeId, message: InstallSnapshot, snapshot: IncomingSnapshot
    ) -> None:
        """See `Receiver.snapshot_received`."""
        await snapshot.save()
        self.counters.snapshots_received += 1
        self._register_addresses(message.mark.members)
        self.inbox.put(SnapshotArrived(sender, message.term, message.round, message.mark))


def _failure_for_caller(failure: Exception) -> QuorumError:
    """The server's failure, as a fresh error for each caller."""
    if isinstance(failure, QuorumError):
        return type(failure)(*failure.args)
    return Stopped(f"this server has failed: {failure!r}")
