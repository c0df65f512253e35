"""The way to the servers of one data centre: the replica in this process, or a client of quorum."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeAlias

import trio
from attrs import define, field

import quorum
from catalog.errors import NoServers, Unavailable
from quorumkit.errors import reason_of

Handle: TypeAlias = "quorum.Client[Any] | quorum.Replica[Any]"
"""Both have `do`, `read`, `look_with_age`, `watch`, `with_token` and `part`."""


@define(eq=False)
class Route:
    """Chooses how a call reaches the servers, and explains why it has not."""

    _nursery: trio.Nursery
    _connect: Callable[[], AbstractAsyncContextManager[quorum.Client[Any]]]
    """Opens the client. That happens at its first use, so most servers never do it."""
    _local: Callable[[bool], quorum.Replica[Any] | None] = lambda _stale: None
    """Returns the replica in this process, if it can answer a stale read, or else any call."""
    explain: Callable[[Unavailable], Unavailable] = lambda error: NoServers(reason_of(error))
    """Returns the error for the user, such as `NoLeader` with what gossip knows of the voters."""
    _client: quorum.Client[Any] | None = field(default=None, init=False)
    _opening: trio.Lock = field(factory=trio.Lock, init=False)

    def replica(self, *, stale: bool = False) -> quorum.Replica[Any] | None:
        """Return the replica in this process, unless another server would do better."""
        return self._local(stale)

    async def handle(self, *, stale: bool = False) -> Handle:
        """Return the replica, or else the client."""
        return self._local(stale) or self._client or await self.client()

    async def client(self) -> quorum.Client[Any]:
        """Return the client, which moves between the servers by itself."""
        async with self._opening:
            if self._client is None:
                self._client = await self._nursery.start(self._stay_connected)
        return self._client

    async def _stay_connected(self, task_status: trio.TaskStatus[quorum.Client[Any]]) -> None:
        async with self._connect() as client:
            task_status.started(client)
            await trio.sleep_forever()
