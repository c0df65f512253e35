"""The client of a simulated cluster that each workload gets."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from random import Random
from typing import Any, TypeVar

import trio

from quorum.pending.futures import stopped
from quorum.testing.caller import Caller
from quorum.testing.history import History
from quorum.testing.simulated_server import replica_at
from quorum.trio.replica import Replica
from quorum.trio.undo import Claims
from tests.simulation.raft.world.trial import Trial

M = TypeVar("M")
T = TypeVar("T")


class Client(Caller[M]):
    """A client that calls one server, and switches to another when that one stops answering.

    `propose` can be given to `open_session`. A workload may use everything in trio between its
    calls, except threads and sockets, because time is virtual.
    """

    def __init__(
        self,
        name: str,
        trial: Trial,
        random: Random,
        noticed: Callable[[trio.Event], Callable[[], None]],
        history: History,
        *,
        claims: Claims,
    ) -> None:
        super().__init__(trial, random, noticed)
        self.name = name
        self.notes: dict[str, Any] = history.notes
        """Values that all clients of this run share; empty at first, and a missing one is 0."""
        self._history = history
        self._claims = claims
        self._replica: Replica[M] | None = None

    @property
    def replica(self) -> Replica[M]:
        """The replicated object (see `open_replica`) at one server.

        When that server crashes, all its methods raise `Stopped`. Each repetition of the workload
        uses another server.
        """
        if self._replica is None:
            up = [node for node in self._world.nodes.values() if node.up]
            if not up:
                raise stopped()
            self._replica = replica_at(self, self.random.choice(up), self._claims)
        return self._replica

    def begin(self) -> None:
        """Prepare the next repetition of the workload."""
        self._replica = None

    def unique(self) -> int:
        """Return a number that is unique in this run, for example as a value to `put`."""
        return next(self._history.numbers)

    async def put(self, key: Hashable, value: Hashable, call: Awaitable[T]) -> T:
        """Await a call that stores a value under a key, and record it in the history.

        The run fails if the history is not linearizable: if no order of the calls, each at one
        moment between its start and its end, explains the values that `get` returned. Keys hold
        None at first. Record either all accesses to a key or none.
        """
        self._remark(f"puts {value!r} under {key!r}")
        result = await self._history.put(self.name, key, value, call)
        self._remark(f"has put {value!r} under {key!r}")
        return result

    async def get(self, key: Hashable, call: Awaitable[T]) -> T:
        """Await a call that returns the value under a key, and record it; see `put`."""
        value = await self._history.get(self.name, key, call)
        self._remark(f"got {value!r} for {key!r}")
        return value

    def _remark(self, text: str) -> None:
        self._world.trace.remark(self._world.now, self.name, text)
