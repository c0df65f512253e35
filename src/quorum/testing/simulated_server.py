"""A simulated server with the interface that `Replica` uses.

An application that embeds `quorum` uses the server in its own process, and crashes with it. A
client that uses `Client.replica` behaves in the same way: when its server crashes, all calls raise
`Stopped`, and the workload starts again at a server that is running.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar, cast

import trio
from attrs import define

from quorum.core.effects import Role
from quorum.core.messages import Index, NodeId
from quorum.core.raft import Statistics
from quorum.objects.commands import Command, Path
from quorum.objects.replicated_object import Replicated
from quorum.objects.schema_in_force import SchemaInForce
from quorum.pending.futures import stopped
from quorum.testing.caller import Caller
from quorum.testing.machine_under_test import without_sessions
from quorum.trio.replica import LocalClient, Replica
from quorum.trio.server import Server
from quorum.trio.undo import Claims
from tests.simulation.raft.world.node import Node

S = TypeVar("S")

LOOK_SECONDS = 0.01
"""The interval in seconds for polling the applied index."""


@define(eq=False)
class SimulatedServer:
    """A server from its start to its crash."""

    _caller: Caller[Any]
    _node: Node
    _life: int

    in_thread = False
    """The simulation has no threads."""

    @property
    def id(self) -> NodeId:
        """See `Server.id`."""
        return self._node.id

    @property
    def is_leader(self) -> bool:
        """See `Server.is_leader`."""
        return self.statistics().role is Role.LEADER

    @property
    def leader(self) -> NodeId | None:
        """See `Server.leader`."""
        return self.statistics().leader

    def statistics(self) -> Statistics:
        """See `Server.statistics`."""
        core = self._check().core
        assert core is not None, "the server has not crashed since it started"
        return core.statistics()

    @property
    def applied_index(self) -> Index:
        """See `Server.applied_index`."""
        return self._node.applied

    @property
    def state(self) -> Any:
        """See `Replicated.state`. It is another object after a snapshot was restored."""
        return self._machine.state

    @property
    def schema(self) -> SchemaInForce | None:
        """See `Replicated.schema`."""
        return self._machine.schema

    def encode_call(
        self, path: Path, command: Command, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> bytes:
        """See `Replicated.encode_call`."""
        return self._machine.encode_call(path, command, args, kwargs)

    def look(self, question: Callable[[Any], S]) -> S:
        """See `Replicated.look`."""
        return self._machine.look(question)

    def find(self, path: Path, method: Callable[..., Any]) -> Command:
        """See `Replicated.find`."""
        return self._machine.find(path, method)

    @property
    def _machine(self) -> Replicated[Any]:
        machine = without_sessions(self._check().machine)
        assert isinstance(machine, Replicated)
        return machine

    async def propose(self, command: bytes) -> Any:
        """See `Server.propose`."""
        return await self._caller.propose(command, at=self._check())

    async def read_barrier(self) -> Index:
        """See `Server.read_barrier`."""
        await self._caller.read(lambda _: None, at=self._check())
        return self._node.applied

    async def wait_applied(self, index: Index) -> None:
        """See `Server.wait_applied`."""
        while self._check().applied < index:  # noqa: ASYNC110 - the simulation has no event for this
            await trio.sleep(LOOK_SECONDS)

    def _check(self) -> Node:
        """Return the simulated node, unless it has crashed since."""
        if self._node.life != self._life:
            raise stopped()
        return self._node


def replica_at(caller: Caller[S], node: Node, claims: Claims) -> Replica[S]:
    """Return the replicated object, as used by an application at this server."""
    simulated = SimulatedServer(caller, node, node.life)
    machine = without_sessions(node.machine)
    if not isinstance(machine, Replicated):
        raise TypeError(f"{type(machine).__name__} has no commands to `do`: use `propose`")
    server, state = cast("Server", simulated), cast("Replicated[Any]", simulated)
    return Replica(LocalClient(server, state, caller.random, claims))
