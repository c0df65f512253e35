"""Sends single requests to servers of the simulated cluster."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, Generic, TypeVar

import trio

from quorum.core.events import Event
from quorum.core.messages import NodeId
from quorum.errors import Indeterminate, QuorumError, Stopped
from quorum.machine.state_machine import succeeded
from quorum.pending.futures import refused, stopped, superseded
from tests.simulation.raft.world.clients import Call, Outcome
from tests.simulation.raft.world.node import Node
from tests.simulation.raft.world.trial import Trial

M = TypeVar("M")
T = TypeVar("T")

PATIENCE = 3
"""Election timeouts for which a caller waits for an answer."""


class Caller(Generic[M]):
    """Sends requests to one server, and switches to another when that one stops answering."""

    def __init__(
        self, trial: Trial, random: Random, noticed: Callable[[trio.Event], Callable[[], None]]
    ) -> None:
        """`noticed` returns a function that sets an event; the simulation calls it."""
        self.random = random
        """The only source of randomness for workloads, so that the seed determines the run."""
        self._trial = trial
        self._world = trial.world
        self._noticed = noticed
        self._next: NodeId | None = None
        """The server that answered the last request, or the leader that it named."""

    async def propose(self, command: bytes, *, at: Node | None = None) -> Any:
        """Try once to have a command applied, with the result and the errors of `Server.propose`.

        `Indeterminate` may also mean that there was no answer in time. `at` is the server to call;
        None: the probable leader.
        """
        world, node = self._world, at or self._choose()
        event, call = world.clients.write(node.id, world.now, command)
        return succeeded(await self._answer(node, event, call, unknown=_in_doubt))

    async def read(
        self,
        look: Callable[[M], T],
        *,
        lease: bool = False,
        max_age: float = 0.0,
        at: Node | None = None,
    ) -> T:
        """Pass a read barrier at a server, and return the result of `look` for the machine there.

        See `Server.read_barrier` for `lease`, `max_age` and the errors.
        """
        world, node = self._world, at or self._choose(random_share=0.5)
        floor = world.observer.commit_at(max(0.0, world.now - max_age / node.rate))
        event, call = world.clients.read(node.id, world.now, floor, lease=lease, max_age=max_age)
        machine: M = await self._answer(node, event, call, unknown=_unanswered)
        return look(machine)

    async def _answer(
        self, node: Node, event: Event, call: Call, *, unknown: Callable[[], QuorumError]
    ) -> Any:
        world, done = self._world, trio.Event()
        if self._trial.stopped or not node.up:
            world.clients.abandoned([call])
            await trio.lowlevel.checkpoint()
            raise stopped()
        call.on_done = self._noticed(done)
        world.post(node, event)
        try:
            with trio.move_on_after(PATIENCE * world.config.election_timeout):
                await done.wait()
        finally:
            if call.outcome is Outcome.OPEN:
                world.clients.abandoned([call])
        if call.outcome is Outcome.OK:
            self._next = node.id
            return call.result
        if call.refusal is not None:
            self._next = call.refusal.leader
            raise refused(call.refusal)
        raise superseded() if call.outcome is Outcome.FAILED else unknown()

    def _choose(self, *, random_share: float = 0.0) -> Node:
        """Choose the server for a request; a random one with probability `random_share`."""
        name, self._next = self._next, None
        if self.random.random() < random_share:
            name = None
        return self._world.nodes[name or self.random.choice(list(self._world.nodes))]


def _in_doubt() -> QuorumError:
    return Indeterminate(
        "the server died or did not answer in time: it may have happened or may yet; read the "
        "state before a retry"
    )


def _unanswered() -> QuorumError:
    return Stopped("the server died or did not answer in time; nothing was written: ask another")
