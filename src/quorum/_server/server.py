"""The application's interface to a Raft server.

async with open_server("n1", machine, storage=storage, links=links) as server:
    await server.propose(b"...")
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from math import inf
from pathlib import Path
from typing import Any, TypeVar

import attrs
import trio

from quorum import health
from quorum._core.effects import Announce, Refusal, Role
from quorum._core.messages import (
    NO_VERSION,
    VERSION_MAX,
    Index,
    Members,
    NodeId,
    SnapshotMark,
    Term,
)
from quorum._core.raft import Statistics
from quorum._machine.state_machine import (
    result_or_raise,
)
from quorum._server.counters import CallMeter, Counters
from quorum._server.futures import Waiter
from quorum._server.lifecycle.upgrade import upgrade, wait_for_library_switch
from quorum._server.loop import Loop
from quorum.errors import ChangeRefused, DiskStalled, Indeterminate
from quorum.pending._futures import diverged_error
from quorum.storage import StoredSnapshot
from quorum.storage._backup_file import write_backup
from quorum.storage._disk import Disk
from quorumkit._net.addresses import WILDCARDS, parse_address
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tls.certificates import CertificateExpiry

T = TypeVar("T")

OTHER_CHANGE_TIMEOUTS = 10
"""Election timeouts for which adding, removing or replacing a member waits for other changes."""
_CONCURRENT_CHANGE_REASONS = Refusal.CHANGE_PENDING.value, Refusal.CONFLICT.value


class Server:
    """A running Raft server, created by `open_server`. Any task may call its methods.

    Every request either returns its result or raises an error from `quorum.errors`. To bound the
    wait, use the `timeout` of `open_server` or a trio cancel scope. A cancelled request leaks no
    resources, but may still take effect.
    """

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._pending = loop.pending
        self._meters = {"do": CallMeter(), "read": CallMeter()}
        self._library_version: Callable[[], int | None] = lambda: None
        self.amend_statistics: Callable[[Statistics], Statistics] | None = None
        """A hook that adjusts `statistics`, and thus readiness and metrics. It must not block.

        Set it if your program manages membership itself and knows more about it than Raft does.
        """

    # Requests.

    async def propose(self, command: bytes) -> Any:
        """Replicate a command, and return its result from the local state machine.

        May raise `NotLeader`, `Overloaded`, `Superseded`, `Indeterminate`, `CommandFailed`,
        `AppliedWithoutResult` or `Stopped`. Raises `ValueError` if the command exceeds
        `Config.command_bytes_max`.
        """
        result = await self._pending.propose(command).wait()
        self._raise_if_diverged()
        return result_or_raise(result)

    def submit(self, command: bytes) -> Waiter:
        """Start a proposal and return its future, without waiting for the result."""
        return self._pending.propose(command)

    async def propose_many(self, commands: Sequence[bytes]) -> list[Any]:
        """Replicate commands as consecutive entries, in one round, and return all the results.

        The leader accepts all the commands or none, and `Config.command_bytes_max` limits their
        total size. Unlike `propose`, this returns any `Failed` or `WithoutResult` in the list
        instead of raising. If only some commands are known to have been applied, the
        `Indeterminate` message says how many.
        """
        if not commands:
            await trio.lowlevel.checkpoint()
            return []
        waiter = self._pending.propose_many(commands)
        results: list[Any] = await waiter.wait()
        self._raise_if_diverged()
        return results

    def _raise_if_diverged(self) -> None:
        if self._loop.core.is_diverged:
            raise Indeterminate("the state of this server differs, so its result may be wrong")

    async def read_barrier(self, *, lease: bool = False, max_age: float = 0.0) -> Index:
        """Wait until the local state machine has applied everything committed before this call.

        Reading the state machine afterwards is linearizable. This works on any server and writes
        nothing, so it is safe to retry after any error.

        With `lease`, this server responds locally while it holds a read lease, and requests one
        otherwise (see `Config.read_lease`). `max_age` allows the state to be up to that many
        seconds stale, by reusing a barrier that another local reader passed within that time.

        Most lease reads return without suspending the caller, so they are not trio checkpoints.
        """
        if not max_age >= 0.0:
            raise ValueError(f"max_age is {max_age} s, must not be negative")
        if lease and (lease_index := self._loop.lease_reads.read()) is not None:
            return lease_index
        waiter = self._pending.read(lease=lease, max_age=max_age)
        index: Index = await waiter.wait()
        return index

    def publish_lease(self, publish: Callable[[float], None]) -> None:
        """Tell readers outside the event loop how long they may skip `read_barrier(lease=True)`.

        `publish` receives a deadline on trio's clock, or minus infinity, which supersedes the
        previous one. It is called after each step of the core, before that step's messages are
        sent, and when the server stops. It must not block. A reader checks the deadline first, then
        reads the state machine. If the published deadline can outlive this process, clear it before
        the server starts again.
        """
        self._loop.lease_reads.publish = publish

    async def read_stale(self, function: Callable[[], T]) -> T:
        """Call a function between two batches of commands, and return its result.

        The function sees a consistent state. If the state machine is `in_thread`, the function runs
        outside the event loop and may be slow; otherwise it must not block. Call `read_barrier`
        first to make the read linearizable.
        """
        if not self._loop.applier.has_state:
            await self.wait_applied(1)
        if self._loop.host.thread is None:
            return function()
        self._pending.raise_if_closed()
        try:
            return await self._loop.host.read_stale(function)
        except Exception:
            # If a stop has interrupted the function, report the stop instead.
            self._pending.raise_if_closed()
            raise

    async def change_members(self, members: Members, *, expected: Index | None = None) -> Index:
        """Change the cluster's membership and return the index of the new configuration.

        Any server accepts the request and forwards it to the leader. `expected` makes it a
        compare-and-set: the change is rejected unless the active configuration has that index
        (`statistics().members_index`).

        The change is made exactly as requested, so adding a voter that is not running yet lowers
        failure tolerance until it catches up. `add_member` and `replace_member` avoid this.

        Raises:
            ValueError: an address is invalid; nothing was changed.
            ChangeRefused: another change is in progress, `expected` does not match, so many of
                the remaining voters are down that the cluster would lose quorum, or a learner that
                would become a voter has not shown that its release can apply the log.
            Overloaded: a new leader has not heard from one of these voters yet; retry.

        """
        for name, address in members.addresses:
            try:
                parse_address(address)
            except ValueError as error:
                raise ValueError(f"the address of {name}: {error}") from error
        leaves = self.name not in members.everyone
        waiter = self._pending.change(members, expected, leaves=leaves)
        index: Index = await waiter.wait()
        return index

    async def add_member(self, name: NodeId, address: str | None = None) -> Index:
        """Add a new server as a learner, and return the index of the change.

        Start the server with an empty data directory. It is promoted to voter automatically once it
        has caught up. `address` is the `host:port` at which its peers can reach it. Unlike
        `change_members`, this waits a while for any change in progress to finish.

        Raises `ValueError` if the server is already a member, or if the address is a wildcard or
        belongs to another member. Also raises the same errors as `change_members`.
        """
        return await self._change_one_member(None, name, address)

    async def remove_member(self, name: NodeId) -> Index:
        """Permanently remove a server. Its vote no longer counts once this returns.

        Raises `ValueError` if the server is not a member or is the only voter. Also raises the same
        errors as `change_members`.
        """
        return await self._change_one_member(name, None, None)

    async def replace_member(self, old: NodeId, new: NodeId, address: str | None = None) -> Index:
        """Start replacing a server with a new one, and return the index of the change.

        The new server joins as a learner. The old one keeps its vote until the new one has caught
        up and takes its place, so stop it only when the new one is ready. A learner is replaced
        immediately, by another learner. See `add_member` for the errors.

        A server that restarts under the same name rejoins without this call, even with an empty
        disk or a new address. The exception is a server that knows no member's address: pass its
        name as both `old` and `new` to tell the cluster where it is.
        """
        return await self._change_one_member(old, new, address)

    async def _change_one_member(
        self, old: NodeId | None, new: NodeId | None, address: str | None
    ) -> Index:
        """Make the change, after any other one: servers join and store addresses at any time."""
        config = self._loop.config
        deadline = trio.current_time() + OTHER_CHANGE_TIMEOUTS * config.election_timeout
        while True:
            statistics = self.statistics()
            target = _target_members(statistics.members, old, new, address)
            try:
                return await self.change_members(target, expected=statistics.members_index)
            except ChangeRefused as error:
                if (
                    error.reason not in _CONCURRENT_CHANGE_REASONS
                    or trio.current_time() >= deadline
                ):
                    raise
            await trio.sleep(config.heartbeat)

    async def upgrade(self, version: int) -> None:
        """Switch the cluster to this version of the state machine (`StateMachine.version`).

        With `open_replica`, the leader does this automatically once all servers run the same
        release.

        Raises `ChangeRefused` unless all members and learners support the version; the message
        names any that do not. The switch is complete when this returns, and cannot be undone. Any
        server accepts the request, and it is idempotent.

        A server that has just restarted needs a moment to find the leader and report its new
        version, so `ChangeRefused` is raised only after four election timeouts.

        Migrations are first dry-run on this server's real state while writes are paused. If one
        fails, nothing changes and this raises `CommandFailed`. For a replicated object, that error
        is also an instance of the class that the migration raised.
        """
        if not 1 <= version <= VERSION_MAX:
            raise ValueError(f"version is {version}, must be 1 to {VERSION_MAX}")
        await wait_for_library_switch(self._loop, self._library_version)
        await self._upgrade(version, is_bootstrap=False)

    async def _upgrade(self, version: int, *, is_bootstrap: bool) -> None:
        await upgrade(self._loop, version, is_bootstrap=is_bootstrap)

    async def transfer_leadership(self, to: NodeId | None = None) -> None:
        """Transfer leadership to a voter once its log has caught up (thesis 3.10).

        Call this on the leader before stopping it, so that the others need not wait for an
        election. By default it picks the most up-to-date voter, preferring the one that responded
        most recently. A sole voter remains the leader.

        Returns once the target is the leader, or raises `ChangeRefused` or `NotLeader`.
        """
        waiter = self._pending.transfer(to or self._best_successor())
        await waiter.wait()

    async def take_snapshot(self, *, keep_tail: bool = True) -> Index:
        """Take a snapshot at the last locally applied entry, and return that entry's index.

        The log before that entry is deleted, so this server restarts quickly afterwards. Up to
        `Config.tail_entries` entries are kept for lagging followers, unless `keep_tail` is false.
        Raises `SnapshotFailed` if the state cannot be saved, and `Stopped` if the server has
        stopped.

        Saving a large state takes time, so the `open_server` timeout does not apply. Instead, this
        raises `NotLeader` if a log write stalls, or if writing the snapshot takes longer than
        five times `Config.disk_grace` plus one second per MiB. The snapshot may still be saved
        later.
        """
        self._pending.raise_if_closed()
        if self.statistics().stalled:
            raise DiskStalled(None)
        if self.applied_index == 0:
            await trio.lowlevel.checkpoint()
            return 0
        async with background_tasks() as nursery:
            nursery.start_soon(self._raise_when_stalled)
            if not keep_tail:
                self._loop.snapshots.compact_through_index = self.applied_index
            index: Index = await self._loop.snapshots.request().wait()
        # The core learns of the snapshot in the next turn of the loop.
        while self.statistics().snapshot_index < index:
            self._pending.raise_if_closed()
            await trio.lowlevel.checkpoint()
        return index

    async def backup(self, path: str | Path, *, disk: Disk | None = None) -> Index:
        """Save the state to a file for `quorum backup restore`; return the index of its last entry.

        The backup includes every command that completed before this call. An existing file is
        replaced only once the new one is complete. `disk` is a simulated disk, for tests. May raise
        `OSError`, or the same errors as `read_barrier` and `take_snapshot`.

        Raises:
            FileExistsError: the existing file is a backup of another cluster. The new backup was
                saved next to it.

        """
        mark, snapshot = await open_current_snapshot(self)
        with closing(snapshot):
            await write_backup(Path(path), mark, snapshot, disk)
        return mark.index

    async def _raise_when_stalled(self) -> None:
        """Raise `DiskStalled` once a write of the log, or a step of a snapshot, takes too long."""
        config = self._loop.config
        snapshots = self._loop.snapshots
        work = None
        deadline = inf
        while not self.statistics().stalled and trio.current_time() < deadline:
            await trio.sleep(config.heartbeat)
            if snapshots.disk_work is not work:
                work = snapshots.disk_work
                seconds = inf if work is None else work.seconds_max(config.disk_grace)
                deadline = trio.current_time() + seconds
        raise DiskStalled(None)

    def _best_successor(self) -> NodeId:
        statistics = self.statistics()
        match = dict(statistics.match)
        voters = statistics.members.voters
        versions = dict(statistics.versions)
        candidates = [
            (versions[name] != NO_VERSION, name not in statistics.diverged, match[name], at, name)
            for name, at in statistics.contacts
            if name in voters
        ]
        return max(candidates)[-1] if candidates else self.name

    # State and notifications.

    @property
    def name(self) -> NodeId:
        """This server's name."""
        return self._loop.id

    @property
    def role(self) -> Role:
        """Follower, candidate or leader."""
        return self._loop.role_state.role

    @property
    def is_leader(self) -> bool:
        """Whether this server believes it is the leader. Only `read_barrier` confirms it."""
        return self._loop.role_state.role is Role.LEADER

    @property
    def leader(self) -> NodeId | None:
        """The current leader, as far as this server knows."""
        return self._loop.role_state.leader

    @property
    def term(self) -> Term:
        """The newest term that this server has announced."""
        return self._loop.role_state.term

    @property
    def library_version(self) -> int | None:
        """The version of quorumkit's replicated code in use; None for a low-level state machine."""
        return self._library_version()

    @property
    def applied_index(self) -> Index:
        """Index of the last entry applied to the local state machine."""
        return self._loop.applier.index

    def statistics(self) -> Statistics:
        """Return the core's state, for monitoring and tests."""
        statistics = self._loop.core.statistics()
        if reason := self._loop.snapshots.why_not_saved:
            statistics = attrs.evolve(statistics, why_not_saved=reason)
        if self._loop.is_closed:
            statistics = _stopped_statistics(statistics)
        return self.amend_statistics(statistics) if self.amend_statistics else statistics

    async def is_ready(self) -> bool:
        """Return whether this server is a fully working member. Use it for readiness probes.

        During a rolling restart, wait until this server is ready before stopping the next.
        `quorum.health.check` also reports why a server is not ready.
        """
        await trio.lowlevel.checkpoint()
        return health.check(self.statistics()).ready

    def counters(self) -> Counters:
        """Return the driver's counters, accumulated since startup."""
        return attrs.evolve(self._loop.counters)

    async def wait_applied(self, index: Index) -> None:
        """Wait until the entry at `index` has been applied locally (read-your-writes)."""
        self._pending.raise_if_closed()
        await self._loop.applier.wait(index)

    async def wait_leader(self) -> NodeId:
        """Wait until a leader is known, and return its name."""
        announcement = await self.wait_role_change()
        while announcement.leader is None:
            announcement = await self.wait_role_change(announcement)
        return announcement.leader

    async def wait_role_change(self, after: Announce | None = None) -> Announce:
        """Wait for an announcement (role, term, leader) other than `after`, and return it.

        Rapid announcements may be coalesced, but the latest is always delivered while the server
        runs. One that is closing may raise `Stopped` only after its successor leads, so use
        `quorum.batteries.leading` for work that must not overlap.
        """
        await trio.lowlevel.checkpoint()
        self._pending.raise_if_closed()
        while self._loop.role_state is after:
            await self._loop.role_changed.wait()
            self._pending.raise_if_closed()
        return self._loop.role_state


def _stopped_statistics(statistics: Statistics) -> Statistics:
    """Return a stopped core's last statistics, without its leader and the leader-only fields."""
    return attrs.evolve(
        statistics,
        stopped=True,
        role=Role.FOLLOWER,
        leader=None,
        match=(),
        contacts=(),
        lease_end=-inf,
        versions=(),
        other_releases=(),
        oldest_voter=None,
    )


def _target_members(
    members: Members, old: NodeId | None, new: NodeId | None, address: str | None
) -> Members:
    """Return the members to ask for, or raise `ValueError` if the change does not fit them."""
    if old is not None and old == new and old in members.everyone:
        return attrs.evolve(members, addresses=[(old, address)] if address else [])
    if old in members.everyone and new in members.everyone:
        raise ValueError(
            f"the members are {', '.join(members.everyone)}, so {new} has joined already. When it "
            f"is ready, complete the exchange with `quorum members SERVERS remove {old}`"
        )
    if (old is not None and old not in members.everyone) or new in members.everyone:
        raise ValueError(
            f"the members are {', '.join(members.everyone)}; a server that is removed must be "
            f"one of them, and a new one must not"
        )
    if new is None and members.voters == (old,):
        raise ValueError(f"{old} is the only voter")
    if address is not None:
        _check_new_address(members, old, address)
    return _members_after_change(members, old, new, address)


def _check_new_address(members: Members, old: NodeId | None, address: str) -> None:
    """Raise `ValueError` for a wildcard, or for the address of a member that is not replaced."""
    host, _, _port = address.rpartition(":")
    if host.strip("[]") in WILDCARDS:
        raise ValueError(
            f"the other servers cannot dial {address}; give the address at which they reach the "
            f"new one"
        )
    replaced = (old, dict(members.replacing).get(old or ""))
    for name, known in members.addresses:
        if known == address and name not in replaced:
            raise ValueError(
                f"{address} is the address of {name}; give the new server an address of its own, "
                f"or let it replace {name}"
            )


def _members_after_change(
    members: Members, old: NodeId | None, new: NodeId | None, address: str | None
) -> Members:
    """Return the members to ask for, so that `old` leaves, `new` joins, or both."""
    voters = set(members.voters)
    learners = set(members.learners) - {old}
    joining = set(members.joining)
    addresses = dict(members.addresses)
    replacing = dict(members.replacing)
    if new is None:
        voters -= {old}
    else:
        learners.add(new)
        if old is None or old in voters or old in joining:
            joining.add(new)
        if old is not None and (old in voters or old in replacing):
            replacing[new] = replacing.get(old, old)
        if address is not None:
            addresses[new] = address
    target = Members(voters, (), learners, addresses.items(), joining & learners)
    return attrs.evolve(target, replacing=replacing.items())


def call_meters(server: Server) -> Mapping[str, CallMeter]:
    """Return the meters for `do` and `read`, of this process and of the server's clients."""
    return server._meters  # noqa: SLF001 - not a part of the public interface


def certificate_expiry(server: Server) -> CertificateExpiry | None:
    """Return the watcher of a server's certificates, if its links have one."""
    links = server._loop.links  # noqa: SLF001 - not a part of the public interface
    return getattr(links, "certificate_expiry", None)


def loop_of(server: Server) -> Loop:
    """Return the driver of a server, for the layers of this package that run its queries."""
    return server._loop  # noqa: SLF001 - not a part of the public interface


def has_state(server: Server) -> bool:
    """Return False while a restarted server waits for the leader's state, and must show none."""
    return server._loop.applier.has_state  # noqa: SLF001 - not a part of the public interface


def refuse_if_diverged(server: Server) -> None:
    """Raise `StateDiverged` if the server's state is known to be wrong."""
    if server._loop.core.is_diverged:  # noqa: SLF001 - not a part of the public interface
        raise diverged_error()


def skip_transfer(server: Server) -> None:
    """For tests: make the server stop as soon as it is cancelled, so that the others must elect."""
    loop_of(server).shield(is_on=False)


def simulate_crash(server: Server) -> None:
    """For tests: make the server stop as if it were killed: no transfer, and nothing is saved."""
    skip_transfer(server)
    if recorder := loop_of(server).recorder:
        recorder.is_recording = False


async def open_current_snapshot(server: Server) -> tuple[SnapshotMark, StoredSnapshot]:
    """Take and open a snapshot with all commands that were complete before this call."""
    await server.read_barrier()
    loop = server._loop  # noqa: SLF001 - not a method, because it is not public
    if loop.host.directory is not None:
        return await loop.export()
    await server.take_snapshot()
    mark = loop.core.snapshot_mark
    return mark, await loop.storage.open_snapshot(mark)
