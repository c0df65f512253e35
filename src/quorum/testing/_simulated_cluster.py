"""The servers of a simulated run: `open_cluster` plus fault injection and an observer."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from random import Random
from typing import Any, Final

import trio
from attrs import define, field

from quorum._core.messages import NodeId
from quorum._machine.state_machine import StateMachine
from quorum._objects.replicated_object import Replicated
from quorum._server.applying.observer import OBSERVER
from quorum._server.server import Server
from quorum.errors import Stopped
from quorum.storage._memory_storage import MemoryStorage
from quorum.testing._cluster import POLL_SECONDS, Cluster
from quorum.testing._reference import ComparingObserver, Reference, user_object, without_sessions
from quorumkit._simulation.faults import describe_partition
from quorumkit._simulation.run import Run, describe

RECOVERY_TIMEOUTS: Final = 100
"""Election timeouts within which the servers must agree after the faults."""


@define(slots=False)  # with slots, `super()` fails in a decorated method
class SimulatedCluster(Cluster[Any]):
    """A cluster whose replicas are compared with a reference; a `Target` for faults."""

    run: Run = field(kw_only=True)
    reference: Reference = field(kw_only=True)
    _observers: dict[NodeId, ComparingObserver] = field(factory=dict, init=False)
    _workload_hosts: dict[trio.CancelScope, NodeId] = field(factory=dict, init=False)
    """The workloads that run in the process of a server."""

    def __attrs_post_init__(self) -> None:
        self.make_random: Callable[[NodeId], Random] = lambda _name: self.run.draw_random()
        for name in self.members.voters:
            self.storages[name] = MemoryStorage(members=self.members, random=self.run.draw_random())

    @asynccontextmanager
    async def _open(self, name: NodeId) -> AsyncIterator[Server]:
        self._observers[name] = ComparingObserver(name, self.reference)
        OBSERVER.set(self._observers[name])  # each server is opened by a task of its own
        async with super()._open(name) as server:
            yield server

    def failed(self, name: NodeId, error: Exception) -> None:
        """Fail the run."""
        self.run.fail(f"{name} has stopped: {describe(error)}", error)

    # For clients.

    @property
    def has_replicas(self) -> bool:
        """True if the servers run an object with commands."""
        return not any(isinstance(machine, StateMachine) for machine in self.machines.values())

    def read_stale(self, name: NodeId, query: Callable[[Any], Any]) -> Any:
        """Call a function with the user's object at a server that has applied an entry."""
        machine = self._observers[name].machine
        assert machine is not None, "a read barrier has passed"
        own = without_sessions(machine)
        return own.read_stale(query) if isinstance(own, Replicated) else query(own)

    @contextmanager
    def in_process_of(self, name: NodeId) -> Iterator[None]:
        """Cancel the block when this server crashes, and raise `Stopped` after it."""
        with trio.CancelScope() as scope:
            self._workload_hosts[scope] = name
            try:
                yield
            finally:
                del self._workload_hosts[scope]
        if scope.cancelled_caught:
            raise Stopped(f"{name} has crashed, and so has the workload in its process")

    async def converged(self) -> list[Any]:
        """Wait until all servers have applied all entries, and return the user's objects."""
        with trio.move_on_after(RECOVERY_TIMEOUTS * self.config.election_timeout):
            while True:
                last = (await self.leader()).applied_index
                if all(server.applied_index == last for server in self.servers.values()):
                    machines = (self._observers[name].machine for name in self.servers)
                    return [user_object(machine) for machine in machines if machine is not None]
                await trio.sleep(POLL_SECONDS)
        raise AssertionError(
            f"the servers do not agree {RECOVERY_TIMEOUTS} election timeouts after the faults"
        )

    # The interface of a `Target`.

    def leaders(self) -> Sequence[NodeId]:
        """See `Target`."""
        return [name for name, server in self.servers.items() if server.is_leader]

    async def crash(self, name: NodeId) -> None:
        """See `Target`."""
        del self.servers[name]
        for scope, host in self._workload_hosts.items():
            if host == name:
                scope.cancel()
        await self.stop(name)

    async def restart(self, name: NodeId) -> None:
        """See `Target`."""
        await self.start(name)

    def partition(self, names: Sequence[NodeId]) -> str:
        """See `Target`."""
        one_way = self.run.random.random() < 0.3
        for other in self.members.voters:
            for name in () if other in names else names:
                self.network.cut(name, other)
                if not one_way:
                    self.network.cut(other, name)
        return describe_partition(names, one_way=one_way)

    def lose(self, share: float) -> None:
        """See `Target`."""
        self.network.loss = share

    def heal(self) -> None:
        """See `Target`."""
        self.network.heal()
        self.network.loss = 0.0
