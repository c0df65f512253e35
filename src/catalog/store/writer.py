"""Sends commands to the leader: each is repeated until it has a result, and is applied once.

This is a session of `quorum` (see `quorum.calls.session`), whose requests travel as `Write`. The
process in which a command begins has the session, and the agents on the way only pass it on.

During an election, the route (`catalog.rpc.forward`) already waits for a leader, for up to
`AgentConfig.hold`. So if an attempt fails and the command was certainly not applied, the caller
gets the error at once. Only a command that may have been applied is sent again.
"""

from __future__ import annotations

from contextvars import ContextVar
from copy import copy
from functools import lru_cache, partial
from random import Random
from typing import Any, Final

import trio
from attrs import define

from catalog.errors import AppliedWithoutResult, CatalogError, Indeterminate, Unavailable
from catalog.rpc.outcome import Applied, Refusal, Refused
from catalog.rpc.request import Handler
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.write import OPEN_SESSION, Opened, Write, outcome_of
from catalog.store.write_groups import WriteGroups
from quorum.calls.retry import FinalError, indeterminate
from quorum.calls.session import LazySession
from quorum.errors import SessionExpired
from quorum.machine.session_requests import Request as SessionRequest
from quorum.machine.session_requests import parse

HOLDS_MAX: Final = 3
"""A command that is in doubt is repeated for this many times `AgentConfig.hold`."""
DATACENTERS_MAX: Final = 64
"""The number of data centres for which a session is kept."""


@define
class _Call:
    """A command on its way."""

    request: Write
    began: float
    in_doubt: bool = False


_CALL: Final[ContextVar[_Call]] = ContextVar("call")
"""The command that the current task is sending.

Opening a session needs the permissions of the command that caused it. `Session` passes no argument
to that attempt, but makes it in the caller's task, so the command travels here.
"""


class _Answered(Exception):  # it carries a result, not an error
    """The leader has answered a command without opening the session, because it needs no entry."""

    def __init__(self, applied: Applied) -> None:
        super().__init__()
        self.applied = applied


class Writer:
    """Sends commands along a route, in one session for each data centre.

    On a server, `groups` lets the first attempts at concurrent commands share one request.
    """

    def __init__(
        self, route: Handler, *, hold: float, random: Random, groups: WriteGroups | None = None
    ) -> None:
        self._route = route
        self._groups = groups
        self._hold = hold
        self._session_in = lru_cache(DATACENTERS_MAX)(
            lambda _datacenter: LazySession(self._attempt, random, HOLDS_MAX * hold)
        )
        self._outages: dict[str, tuple[float, Unavailable]] = {}
        """The time and the error of the last attempt that was `Unavailable`, by data centre."""

    async def write(self, request: Write) -> Any:
        """Have a command applied once, and return its outcome; see `Registry.do` for the errors."""
        if request.envelope:  # another process has the session, so only pass the request on
            return await self._route(request)
        token = _CALL.set(_Call(request, trio.current_time()))
        try:
            return await self._session_in(request.datacenter).propose(b"")
        except _Answered as answered:
            return answered.applied
        finally:
            _CALL.reset(token)

    async def _attempt(self, envelope: bytes) -> Any:
        call, opens = _CALL.get(), parse(envelope)[0] is SessionRequest.OPEN
        if opens:
            envelope = OPEN_SESSION
            self._check_outage(call)
        try:
            if self._groups is None or opens or call.in_doubt:
                answer = await self._route(evolve_unchecked(call.request, envelope=envelope))
            else:
                answer = await self._groups.send(call.request, envelope)
            applied = outcome_of(answer)
        except Indeterminate:
            call.in_doubt = not opens
            raise
        except Unavailable as error:
            if call.in_doubt:
                raise
            self._outages = {call.request.datacenter: (trio.current_time(), error)}
            raise FinalError(partial(_final, error)) from error
        except (SessionExpired, AppliedWithoutResult):
            raise
        except CatalogError as error:
            raise FinalError(partial(_final, error)) from error
        if call.in_doubt and any(part.refusal == Refusal.DENIED for part in applied.parts):
            # Access control has answered, not the session. An earlier attempt may still have had
            # the permission, and been applied.
            raise FinalError(partial(_final, Refused(applied)))
        if not opens:
            return applied
        if not isinstance(applied, Opened):
            raise _Answered(applied)
        return applied.session

    def _check_outage(self, call: _Call) -> None:
        """Fail a command that has waited for `hold` while another one failed to open the session.

        Otherwise each waiting command would try in turn, and wait for `hold` again.
        """
        failed, error = self._outages.get(call.request.datacenter, (call.began, None))
        if error is not None and failed >= call.began + self._hold > call.began:
            raise FinalError(partial(_final, copy(error)))


def _final(error: Exception, in_doubt: bool) -> Exception:  # noqa: FBT001 - see FinalError
    return indeterminate("a repetition of the command was refused", error) if in_doubt else error
