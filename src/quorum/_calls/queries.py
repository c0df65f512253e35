"""Runs the queries of a replicated object, so that a large or slow one delays no heartbeat.

An ordinary query runs in the event loop, and its result is *exported* there: it is encoded for a
client, or copied for a caller in this process. Two kinds of work leave the loop:

- A query that was slow at its last run, or whose speed is not known yet, runs in a thread.
- A large result is encoded by the `Offloader`, or copied in a thread.

Commands change the object in place, so this server applies none while a thread reads it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import partial
from math import inf
from time import perf_counter
from typing import Any, Final

import trio
from attrs import define

from quorum._calls.batches import Postponed
from quorum._core.messages import Index
from quorum._machine.child_process import ChildLost
from quorum._machine.state_machine import ServerTraceback
from quorum._objects.commands import Path
from quorum._objects.failures import details_of
from quorum._objects.guarded import Call, Guarded, check_call, is_operator, run_as
from quorum._objects.immutable import Immutable, LastAnswers
from quorum._objects.large_results import is_large, is_simulated
from quorum._objects.object_graph import SCALARS
from quorum._objects.replicated_object import Replicated, part_of
from quorum._trio.server import Server, loop_of, refuse_if_outvoted
from quorum.errors import CommandFailed, Denied, ProposalError, QuorumError

INLINE_SECONDS_MAX: Final = 0.05
"""A query that has taken longer runs in a thread the next time."""

OFFLOADED_MAX: Final = 2
"""How many large results a server exports at once. Further ones wait."""

TIMED_FUNCTIONS_MAX: Final = 4096
"""The number of functions whose last duration is remembered."""

AGE_SECONDS: Final = 1.0
"""The pause between two read barriers that measure the age of a server's state."""


@define
class Query:
    """A call of a function that reads the part of the object at `path`."""

    path: Path
    function: Callable[..., Any]
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    encode: Callable[[Any], bytes] | None = None
    """Encodes the result for a client. Without it, the caller gets a copy."""
    caller: str = ""
    """See `Call.caller`."""
    host: str = ""
    request: bytes = b""
    """The call as its client has encoded it."""

    @property
    def code(self) -> object:
        """Identifies the function. It is the same for all lambdas that one expression makes."""
        return getattr(self.function, "__code__", type(self.function))

    def run(self, last_index: int, state: Any) -> Any:
        """Return the function's result, which may be a part of the state."""
        try:
            part = part_of(state, self.path)
            if not isinstance(state, Guarded):
                return self.function(part, *self.args, **self.kwargs)
            called = self.caller, self.path, self.function, self.kwargs
            call = Call(*called, state, host=self.host, last_index=last_index)
            check_call(call)
            return run_as(call, self.function, part, *self.args, **self.kwargs)
        except Exception as error:
            if self.encode is None or isinstance(error, Denied):
                raise
            text = f"{type(error).__name__}: {error}"
            traceback = ServerTraceback.of(error) if is_operator(state, self.caller) else None
            raise CommandFailed(text, details=details_of(error)) from traceback

    def export(self, result: Any) -> Any:
        """Return the result in a form that later commands do not change."""
        if self.encode is not None:
            return self.encode(result)
        return result if _needs_no_copy(result) else deepcopy(result)

    def is_slow_to_export(self, result: Any) -> bool:
        """Return whether `export` should run outside the event loop."""
        return not (self.encode is None and _needs_no_copy(result)) and is_large(result)


class QueryRunner:
    """Answers the queries at one server, from its present state."""

    def __init__(self, server: Server, machine: Replicated[Any]) -> None:
        self.server, self.machine, self._loop = server, machine, loop_of(server)
        self._seconds: dict[Hashable, float] = {}
        """The duration of the last run of each function."""
        self._last_answers = LastAnswers()
        self._slow_turn = trio.Lock()
        self._offloaded = trio.CapacityLimiter(OFFLOADED_MAX)
        self._is_simulated = is_simulated()
        self.current_at = -inf
        """The state has all writes that were complete at this time on trio's clock."""

    async def measure_age(self) -> None:
        """Keep `current_at` recent, for as long as this server reaches a majority."""
        with suppress(QuorumError):  # the server has stopped
            while True:
                await self.server.wait_leader()
                began = trio.current_time()
                with suppress(ProposalError):
                    await self.server.read_barrier()
                    self.current_at = began
                await trio.sleep(AGE_SECONDS)

    async def answer(self, query: Query) -> Any:
        """Return the exported result of a query."""
        answer = self._answer_here if self.machine.in_thread else self.answer_or_postpone
        try:
            return await self.server.look(partial(answer, query))
        except Postponed as postponed:
            finish = postponed.finish
        return await finish()

    def _answer_here(self, query: Query) -> Any:
        """Answer in this thread, however long that takes."""
        refuse_if_outvoted(self.server)
        return query.export(self.machine.look(partial(query.run, self.machine.number)))

    def answer_or_postpone(self, query: Query) -> Any:
        """Answer in the event loop, or raise `Postponed` if that may take long."""
        if self._is_simulated:
            return self._answer_here(query)
        refuse_if_outvoted(self.server)
        code = query.code
        if (seconds := self._seconds.get(code)) is None:
            if len(self._seconds) >= TIMED_FUNCTIONS_MAX:
                self._seconds.clear()
            # A client would take a blocked server for dead, and block the next one too.
            may_be_slow = query.encode is not None or self.machine.is_large()
        else:
            may_be_slow = seconds > INLINE_SECONDS_MAX
        if may_be_slow:
            raise Postponed(partial(self._answer_slowly, query))
        result = self._run_timed(query, code)
        if (answer := self._last_answers.answer_for(query.request, result)) is not None:
            return answer
        if query.is_slow_to_export(result):
            index = self.server.applied_index
            raise Postponed(partial(self._export_large, query, result, index))
        return self._keep(query, result, query.export(result))

    async def copy(self, answer: Any) -> Any:
        """Return a copy of a result that is already exported."""
        if _needs_no_copy(answer):
            return answer
        if not is_large(answer):
            return deepcopy(answer)
        return await trio.to_thread.run_sync(deepcopy, answer, limiter=self._offloaded)

    def _keep(self, query: Query, result: Any, answer: Any) -> Any:
        """Return an exported result, and remember it if it is for a client."""
        if query.request:
            self._last_answers.keep(query.request, result, answer)
        return answer

    def _run_timed(self, query: Query, code: Hashable) -> Any:
        began = perf_counter()
        try:
            return self.machine.look(partial(query.run, self.machine.number))
        finally:
            self._seconds[code] = perf_counter() - began

    async def _answer_slowly(self, query: Query) -> Any:
        """Run a query in a thread, unless a call before this one shows that it is quick."""
        async with self._slow_turn:
            is_quick = self._seconds.get(query.code, inf) <= INLINE_SECONDS_MAX
            if not is_quick:
                async with self._loop.paused():
                    refuse_if_outvoted(self.server)
                    index = self.server.applied_index
                    result = await _in_thread(self._run_timed, query, query.code)
                    if not query.is_slow_to_export(result):
                        return query.export(result)
        return await (self.answer(query) if is_quick else self._export_large(query, result, index))

    async def _export_large(self, query: Query, result: Any, index: Index) -> Any:
        """Export the result from the state at `index`. If the state is another, run the query."""
        offloader = self._loop.offloader
        async with self._offloaded:
            if (answer := self._last_answers.answer_for(query.request, result)) is not None:
                return answer  # an equal call was ahead of this one
            async with self._loop.paused():
                refuse_if_outvoted(self.server)
                if index != self.server.applied_index:
                    result = await _in_thread(self._run_timed, query, query.code)
                if query.encode is None:
                    return await _in_thread(query.export, result)
                data = await offloader.run(partial(query.encode, result))
            try:
                with suppress(ChildLost):
                    return self._keep(query, result, await offloader.collect(data))
            except ValueError as error:  # a child process reports only the text of its error
                raise TypeError(str(error)) from None
        return await self._export_large(query, result, index)  # the offloader now uses a thread


def _needs_no_copy(result: object) -> bool:
    return type(result) in SCALARS or isinstance(result, Immutable)


def _in_thread(function: Callable[..., Any], *args: Any) -> Awaitable[Any]:
    return trio.to_thread.run_sync(function, *args, abandon_on_cancel=True)
