"""`Server` and `open_server` of `quorum.aio`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from quorum._machine.state_machine import result_or_raise
from quorum._server.facade import ServerFacade, make_error
from quorum._server.server import Server as TrioServer
from quorum._server.startup import open_server as trio_open_server
from quorumkit._bridge.callers import as_async, immediate
from quorumkit._bridge.from_asyncio import AsyncioCallers, awaited, opener

T = TypeVar("T")


class Closable:
    """The `close` of a server and of a replica."""

    callers: AsyncioCallers

    async def close(self) -> None:
        """Stop the server started by `open()`. If it has failed, raise its error."""
        await self.callers.opening.close()


class Server(Closable, ServerFacade[AsyncioCallers]):
    """A running server; see `quorum.Server`. Created by `open_server`."""

    async def propose(self, command: bytes) -> Any:
        """Replicate a command, and return its result from the local state machine.

        May raise `NotLeader`, `Overloaded`, `Superseded`, `Indeterminate`, `CommandFailed`,
        `AppliedWithoutResult` or `Stopped`. Raises `ValueError` if the command exceeds
        `Config.command_bytes_max`.
        """
        start = self.inner.submit
        return result_or_raise(await self.callers.wait(lambda reply: start(command).then(reply)))

    async def read_stale(self, function: Callable[[], T]) -> T:
        """Call a function between two batches of commands, and return its result.

        The function sees a consistent state. If the state machine is `in_thread`, the function runs
        outside the event loop and may be slow; otherwise it must not block. Call `read_barrier`
        first to make the read linearizable.
        """
        if self._has_thread:
            return await self.callers.run(lambda: self.inner.read_stale(function), writes=False)
        return await self.callers.wait(immediate(function))

    propose_many: Final = awaited(TrioServer.propose_many)
    read_barrier: Final = awaited(TrioServer.read_barrier, writes=False)
    change_members: Final = awaited(TrioServer.change_members)
    add_member: Final = awaited(TrioServer.add_member)
    remove_member: Final = awaited(TrioServer.remove_member)
    replace_member: Final = awaited(TrioServer.replace_member)
    upgrade: Final = awaited(TrioServer.upgrade)
    transfer_leadership: Final = awaited(TrioServer.transfer_leadership)
    take_snapshot: Final = awaited(TrioServer.take_snapshot, writes=False)
    backup: Final = awaited(TrioServer.backup, writes=False)
    statistics: Final = awaited(as_async(TrioServer.statistics), writes=False)
    counters: Final = awaited(as_async(TrioServer.counters), writes=False)
    wait_applied: Final = awaited(TrioServer.wait_applied, writes=False)
    is_ready: Final = awaited(TrioServer.is_ready, writes=False)
    wait_leader: Final = awaited(TrioServer.wait_leader, writes=False)
    wait_role_change: Final = awaited(TrioServer.wait_role_change, writes=False)


open_server: Final = opener(trio_open_server, Server, make_error)
