"""Enforces a `Guarded` class's rules on client writes and operator requests.

Each check follows a read barrier, so granting or revoking a permission takes effect immediately on
all servers. See `quorum._objects.guarded` for the exception. Queries bypass this module:
`Query.run` checks them against the same state that they read.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar

from quorum._objects.guarded import caller_of, check_operator, is_operator
from quorum._objects.replicated_object import Replicated, Write
from quorum._server.server import Server
from quorum.errors import Denied

R = TypeVar("R")

CLIENT_HOST: Final[ContextVar[str]] = ContextVar("client_host", default="")
"""The host of the client that the current task serves."""


class Authorizer:
    """One server's access checks. Without a guarded object, everything is allowed."""

    def __init__(self, server: Server, machine: Replicated[Any] | None) -> None:
        self._server = server
        self._guarded = machine if machine is not None and machine.is_guarded else None

    def caller_of(self, token: str) -> str:
        """Return the `Call.caller` for a client's token."""
        return caller_of(token) if self._guarded else ""

    async def authorize_writes(self, writes: list[Write | Exception]) -> list[Write | Exception]:
        """Return the writes of a batch, with an error in place of each one that is denied."""
        if (machine := self._guarded) is None:
            return writes
        host = CLIENT_HOST.get()
        allowed = [
            machine.allow_while_open(write, host) if isinstance(write, Write) else write
            for write in writes
        ]
        if None not in allowed:
            return [write for write in allowed if write is not None]
        return await self._read(
            lambda: [_write_or_denial(machine, write, host) for write in writes]
        )

    async def check_session(self, authorizing_write: Write | None) -> None:
        """Raise `Denied` unless a request for a session shows a write that is allowed.

        Otherwise anybody could fill the log, and push the sessions of others out of their table.
        A client that leaves shows none, so its session is left to expire.
        """
        if self._guarded is None:
            return
        if authorizing_write is None:
            raise Denied("this class checks its callers: show a write in order to get a session")
        await self._read(partial(self._guarded.check_write, authorizing_write, CLIENT_HOST.get()))

    async def check_operator(self, token: str) -> None:
        """Raise `Denied` unless this is the token of an operator."""
        if self._guarded is not None:
            check = partial(check_operator, caller=caller_of(token), host=CLIENT_HOST.get())
            await self._read(partial(self._guarded.read_stale, check))

    async def hide_traceback(self, error: Exception, write: Write | Exception) -> None:
        """Remove the traceback from a command's error, unless the caller is an operator."""
        if self._guarded is not None:
            caller = write.caller if isinstance(write, Write) else caller_of("")
            may_see = partial(self._guarded.read_stale, partial(is_operator, caller=caller))
            if not await self._server.read_stale(may_see):
                error.__cause__ = None

    def redact(self, problem: str) -> str:
        """Redact a problem's description for any client, because it may quote stored values."""
        return "see the server's log" if problem and self._guarded else problem

    async def _read(self, function: Callable[[], R]) -> R:
        await self._server.read_barrier()
        return await self._server.read_stale(function)


def _write_or_denial(
    machine: Replicated[Any], write: Write | Exception, host: str
) -> Write | Exception:
    try:
        if isinstance(write, Write):
            machine.check_write(write, host)
    except Denied as denial:
        return denial
    return write
