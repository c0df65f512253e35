"""A server's machine: its disk, its process, and a supervisor that restarts it after a failure."""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from itertools import islice
from random import Random
from typing import Any, TypeVar

import trio

from quorum import Config, QuorumError, Replica, Server
from quorum._core.effects import Persist, Trim
from quorum._core.messages import SnapshotMark
from quorum._server.server import skip_transfer
from quorum.errors import WrongCluster
from quorum.health import check
from quorum.lowlevel import JournalStorage, Members, TcpLinks, open_replica
from quorum.storage._journal_storage import JournalSnapshot
from tests.quorum.storage.faulty_disk import FaultyDisk, PowerCut
from tests.simulation.api.application import ALLOCATE, OLD
from tests.simulation.api.checks import require
from tests.simulation.api.network import HERE, Listener, Network
from tests.simulation.raft.world.invariants import Violation

T = TypeVar("T")

NAMES = ("n1", "n2", "n3", "n4", "n5")
"""Most runs have three servers, and the other machines are spares."""

ADDRESSES = {name: f"{name}:7000" for name in NAMES}

TIMEOUT = 6.0
"""The timeout of all replicas and clients."""


def members_of(*names: str) -> Members:
    """Return a configuration with these voters."""
    return Members(voters=names, addresses=[(name, ADDRESSES[name]) for name in names])


class Volume(JournalStorage):
    """A journal whose calls wait while the machine's disk is slow or stalled."""

    def __init__(self, host: Host) -> None:
        super().__init__(
            "/data",
            name=host.name,
            cluster="shop",
            members=host.initial_voters,
            segment_bytes=4096,
            fill_bytes=1024,
            disk=host.disk,
            in_thread=False,
            random=host.random,
        )
        self._host = host

    def persist_nowait(self, order: Persist) -> bool:
        """See `Storage.persist_nowait`."""
        is_fast = not self._host.write_seconds and self._host.disk_works.is_set()
        return is_fast and super().persist_nowait(order)

    async def persist(self, batch: Sequence[Persist]) -> None:
        """See `Storage.persist`."""
        await trio.sleep(self._host.write_seconds)
        await self._host.disk_works.wait()
        async with self._delayed():
            await super().persist(batch)

    async def trim(self, order: Trim) -> None:
        """See `Storage.trim`."""
        async with self._delayed():
            await super().trim(order)

    async def open_snapshot(self, mark: SnapshotMark) -> JournalSnapshot:
        """See `Storage.open_snapshot`. Reads are not delayed: a simulated thread cannot wait."""
        snapshot = await super().open_snapshot(mark)
        return JournalSnapshot(snapshot._file, super()._call_in_other_thread)

    async def _call_in_other_thread(self, call: Callable[[], T]) -> T:
        """Delay the work on snapshots and on the applied record."""
        async with self._delayed():
            return call()

    @asynccontextmanager
    async def _delayed(self) -> AsyncIterator[None]:
        """Wait before and after a call, so that concurrent calls act and return in any order."""
        await self._host.storage_delay()
        yield
        await self._host.storage_delay()


class Host:
    """One machine. Operators `start` and `stop` its server; faults `crash` it."""

    def __init__(
        self, name: str, network: Network, config: Config, random: Random, nursery: trio.Nursery
    ) -> None:
        self.name, self.random = name, random
        self.release = OLD
        self.initial_voters: Members | None = None
        """The members in its settings, which count only on an empty disk."""
        self.work: Callable[[Replica[Any]], Awaitable[None]] | None = None
        """What the application does in the server's process."""
        self.disk = FaultyDisk(self._before_disk_operation)
        self.write_seconds = random.choice((0.0, 0.0, 0.0, 0.02))
        self.disk_works = trio.Event()
        self.disk_works.set()
        self.erratic_until = 0.0
        """Until this time, any call of the storage may be slow."""
        self.replica: Replica[Any] | None = None
        """None while the process does not run."""
        self.is_short_of_memory = False
        """True if the next command that allocates memory fails."""
        self.may_refuse = self.has_refused = False
        """Whether the server may stop, and has stopped, because the old code must run once."""
        self.may_diverge = False
        """True if a command's effect differs between the servers' releases."""
        self.is_superseded = False
        """True while the server runs with the data of a cluster that has been recovered since."""
        self.failures: list[str] = []
        """The errors with which the server has stopped because of a fault."""
        self._server: Server | None = None
        self._disk_fault: tuple[int, OSError] | None = None
        self._may_fail = self._has_lost_power = self._is_killed = self._is_running = False
        self._network, self._config, self._nursery = network, config, nursery
        self._supervisor, self._process = trio.CancelScope(), trio.CancelScope()
        self._stopped = trio.Event()
        self._stopped.set()

    # Operators.

    @property
    def is_started(self) -> bool:
        """True if the server runs, or its supervisor is about to restart it."""
        return not self._stopped.is_set()

    @property
    def is_ready(self) -> bool:
        """The result of the readiness check. The comparison of states must raise no alarm."""
        if self.replica is None:
            return False
        statistics = self.replica.server.statistics()
        is_expected = self.may_diverge or statistics.divergence is None
        require(is_expected, "Equal replicas", f"{self.name} says it differs")
        return check(statistics).ready

    @property
    def has_diverged(self) -> bool:
        """True if the server knows that its state is wrong, and is not being repaired."""
        if self.replica is None:
            return False
        statistics = self.replica.server.statistics()
        is_wrong = statistics.divergence is not None and statistics.divergence.is_decided
        return is_wrong and statistics.caught_up and not statistics.needs_state

    @property
    def is_healthy(self) -> bool:
        """True if the server runs on a working disk, has caught up, and votes."""
        is_impaired = self.disk.space is not None or trio.current_time() < self.erratic_until
        if self.replica is None or is_impaired or not self.disk_works.is_set():
            return False
        statistics = self.replica.server.statistics()
        return statistics.caught_up and statistics.vote_counts

    def start(self) -> None:
        """Start the server."""
        self._supervisor, self._stopped = trio.CancelScope(), trio.Event()
        self.has_refused = False
        with self.as_here():
            self._nursery.start_soon(self._supervise)

    async def stop(self, *, cleanly: bool = False) -> None:
        """Kill or stop the server, and wait for its end. Drop the faults that have not struck."""
        if cleanly:
            self.replica = None
        else:
            self.crash()
        self._supervisor.cancel()
        await self._stopped.wait()
        self.repair()

    def wipe(self) -> None:
        """Give the machine an empty disk."""
        self.disk = FaultyDisk(self._before_disk_operation)

    @contextmanager
    def as_here(self) -> Iterator[None]:
        """Run the block, and the tasks that it starts, on this machine."""
        here, allocate = HERE.set(self.name), ALLOCATE.set(self._allocate)
        try:
            yield
        finally:
            HERE.reset(here)
            ALLOCATE.reset(allocate)

    # Faults.

    def crash(self, *, power_cut: bool = False) -> None:
        """Kill the process. After a power cut its peers hear nothing, and unsynced data is lost."""
        self._has_lost_power |= power_cut and self.replica is not None
        self.replica = None
        self._network.listeners.pop(self.name, None)
        self._network.disconnect(self.name, silently=power_cut)
        self._is_killed = self._is_running
        self._process.cancel()
        if self._server is not None:
            skip_transfer(self._server)

    def fail_disk(self, *, power_cut: bool) -> None:
        """Let one of the next operations of the disk fail."""
        error = PowerCut() if power_cut else OSError(errno.EIO, "a simulated error")
        self._disk_fault = self.disk.operations + self.random.randint(1, 6), error

    async def storage_delay(self) -> None:
        """Wait as long as the storage hesitates now. A killed process waits for nothing."""
        remaining = self.erratic_until - trio.current_time()
        if remaining > 0 and not self._is_killed and self.random.random() < 0.3:
            await trio.sleep(remaining * self.random.random())

    def repair(self) -> None:
        """Drop the faults that have not struck yet."""
        self._disk_fault, self.is_short_of_memory = None, False

    def _before_disk_operation(self, _name: str, number: int) -> None:
        if self._disk_fault is not None and number >= self._disk_fault[0]:
            (_, error), self._disk_fault, self._may_fail = self._disk_fault, None, True
            if isinstance(error, PowerCut):
                self._has_lost_power = True
                self.crash(power_cut=True)
            raise error
        if self._has_lost_power:
            raise PowerCut
        if self._is_killed:  # a cancelled server would save its state, which a killed one cannot
            raise OSError(errno.EIO, "the process was killed")

    def _allocate(self) -> None:
        if self.is_short_of_memory:
            self.is_short_of_memory, self._may_fail = False, True
            raise MemoryError

    # The process.

    async def _supervise(self) -> None:
        with self._supervisor:
            try:
                while True:
                    await self._run_process()
                    await trio.sleep(self.random.uniform(0.1, 2.0))
            finally:
                self._stopped.set()

    async def _run_process(self) -> None:
        self._may_fail, self._is_running = False, True
        try:
            with trio.CancelScope() as self._process:
                await self._serve()
        except QuorumError as error:
            self._may_fail |= self.is_superseded and isinstance(error, WrongCluster)
            self._may_fail |= "no space is left" in str(error)  # not even for a start or a trim
            if self.may_refuse and "The old code must run once" in str(error):
                self.has_refused = True
            # A killed process is only cancelled here, so it may still raise. A real one cannot.
            elif not (self._may_fail or self._has_lost_power or self._is_killed):
                raise Violation("No server stops", f"{self.name}: {error!r:.300}") from error
            self.failures.append(type(error).__name__)
        finally:
            self._is_running = False
            self.crash()
            self.disk.kill()
            if self._has_lost_power:
                self.disk = self.random.choice(list(islice(self.disk.survivors(), 6)))
                self.disk.before = self._before_disk_operation
                self._disk_fault, self._has_lost_power = None, False

    async def _serve(self) -> None:
        listener: Any = Listener()
        self._network.listeners[self.name] = listener
        config, random = self._config, self.random
        links = TcpLinks(
            self.name, "shop", listener=listener, addresses=ADDRESSES, config=config, random=random
        )
        async with open_replica(
            self.name,
            self.release.shop(),
            storage=Volume(self),
            links=links,
            config=config,
            random=random,
            timeout=TIMEOUT,
        ) as replica:
            self._server = replica.server
            if not self._process.cancel_called:
                self.replica = replica
            if self.work is not None:
                await self.work(replica)
            await trio.sleep_forever()
