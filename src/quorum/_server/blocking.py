"""`Server` and `open_server` of `quorum.blocking`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar

from quorum._machine.state_machine import result_or_raise
from quorum._server.facade import ServerFacade, make_error
from quorum._server.server import Server as TrioServer
from quorum._server.startup import open_server as trio_open_server
from quorumkit._bridge.callers import as_async, immediate
from quorumkit._bridge.from_threads import ThreadCallers, blocking, opener
from quorumkit._bridge.portal import Reply

T = TypeVar("T")


def _submit(server: TrioServer, command: bytes, reply: Reply[Any]) -> None:
    server.submit(command).then(reply)


class Closable:
    """The `close` of a server and of a replica."""

    callers: ThreadCallers

    def close(self) -> None:
        """Stop the server started by `open()`. If it has failed, raise its error."""
        self.callers.opening.close()


class Server(Closable, ServerFacade[ThreadCallers]):
    """A running server; see `quorum.Server`. Created by `open_server`."""

    def propose(self, command: bytes) -> Any:
        """Replicate a command, and return its result from the local state machine.

        May raise `NotLeader`, `Overloaded`, `Superseded`, `Indeterminate`, `CommandFailed`,
        `AppliedWithoutResult` or `Stopped`. Raises `ValueError` if the command exceeds
        `Config.command_bytes_max`.
        """
        return result_or_raise(self.callers.wait(partial(_submit, self.inner, command)))

    def read_stale(self, function: Callable[[], T]) -> T:
        """Call a function between two batches of commands, and return its result.

        The function sees a consistent state. If the state machine is `in_thread`, the function runs
        outside the event loop and may be slow; otherwise it must not block. Call `read_barrier`
        first to make the read linearizable.
        """
        if self._has_thread:
            return self.callers.run(lambda: self.inner.read_stale(function), writes=False)
        return self.callers.wait(immediate(function))

    propose_many: Final = blocking(TrioServer.propose_many)
    read_barrier: Final = blocking(TrioServer.read_barrier, writes=False)
    change_members: Final = blocking(TrioServer.change_members)
    add_member: Final = blocking(TrioServer.add_member)
    remove_member: Final = blocking(TrioServer.remove_member)
    replace_member: Final = blocking(TrioServer.replace_member)
    upgrade: Final = blocking(TrioServer.upgrade)
    transfer_leadership: Final = blocking(TrioServer.transfer_leadership)
    take_snapshot: Final = blocking(TrioServer.take_snapshot, writes=False)
    backup: Final = blocking(TrioServer.backup, writes=False)
    statistics: Final = blocking(as_async(TrioServer.statistics), writes=False)
    counters: Final = blocking(as_async(TrioServer.counters), writes=False)
    wait_applied: Final = blocking(TrioServer.wait_applied, writes=False)
    is_ready: Final = blocking(TrioServer.is_ready, writes=False)
    wait_leader: Final = blocking(TrioServer.wait_leader, writes=False)
    wait_role_change: Final = blocking(TrioServer.wait_role_change, writes=False)


open_server: Final = opener(trio_open_server, Server, make_error)
