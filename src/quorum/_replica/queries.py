"""Runs a replicated object's queries so that large or slow ones do not delay heartbeats.

An ordinary query runs in the event loop, and its result is *exported* there: it is encoded for a
client, or copied for a caller in this process. Two kinds of work leave the loop:

- A query that was slow at its last run, or whose speed is not known yet, runs in a thread. So does
  a client's retry, because its first attempt may have blocked another server.
- A large result is encoded by the `Offloader`, or copied in a thread.

Identical client calls share a single encoding of a large result.

Commands change the object in place, so this server applies none while a thread reads it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from logging import WARNING
from math import inf
from time import perf_counter
from typing import Any, Final
from weakref import WeakValueDictionary

import trio
from attrs import Factory, define, evolve

from quorum._calls.methods import describe_query
from quorum._core.messages import Index
from quorum._log import log_event
from quorum._machine.child_process import ChildLost
from quorum._machine.state_machine import ServerTraceback, SnapshotData
from quorum._objects.command_table import part_of
from quorum._objects.commands import CommandMethod, Path
from quorum._objects.failures import details_of
from quorum._objects.guarded import Call, Guarded, check_call, is_operator, run_as
from quorum._objects.large_results import digest_of_answer, is_large
from quorum._objects.replicated_object import Replicated
from quorum._objects.row_places import RowLocation
from quorum._objects.rows import Patch, Rows, saves_bytes
from quorum._objects.table import note_tables
from quorum._objects.topics import is_noting_reads
from quorum._replica.batches import Postponed
from quorum._replica.copies import copy_of
from quorum._server.busy_clock import busy_clock
from quorum._server.server import Server, loop_of, refuse_if_diverged
from quorum._timing import INDEX_ADVICE, WARNING_SECONDS, WarningLimit, was_building_index
from quorum._values.immutable import LastAnswers, is_shareable
from quorum._values.object_graph import SCALARS
from quorum.errors import CommandFailed, Denied, MachineTooOld, ProposalError, QuorumError
from quorum.net._framing import BODY_BYTES_MAX
from quorumkit._error_codes import ErrorCode, with_code
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tasks.virtual_time import is_simulated

INLINE_SECONDS_MAX: Final = 0.05
"""A query that has taken longer runs in a thread the next time."""

PAUSE_SECONDS_MAX: Final = 5.0
"""A retried query fails if commands still wait for it after this long."""

OFFLOADED_MAX: Final = 2
"""How many large results a server exports at once. Further ones wait."""

PATCHED_BYTES_MAX: Final = BODY_BYTES_MAX - 1024
"""A result that may be larger is sent whole. If it is too large for a message, it thus fails when
it grows, and not at the next reconnect."""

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
    keys: tuple[bytes, ...] = ()
    """Identify a client's call in `LastAnswers`. The first is the call as it was sent."""
    location: RowLocation | None = None
    """If given, the result is exported as `Rows`, which `QueryRunner.patch` encodes."""
    is_retry: bool = False

    @property
    def code(self) -> object:
        """Identifies the function. It is the same for all lambdas that one expression makes."""
        return getattr(self.function, "__code__", type(self.function))

    @property
    def name(self) -> str:
        """The function's name for the log. A lambda's includes the place of its definition."""
        function = self.function
        while isinstance(function, partial):
            function = function.func
        name: str = getattr(function, "__qualname__", type(function).__qualname__)
        if name.endswith("<lambda>"):
            return f"{name} at {function.__code__.co_filename}:{function.__code__.co_firstlineno}"
        return name

    @property
    def identity(self) -> Hashable:
        """Equal for the calls that get the same encoded answer from one state; else None."""
        return (self.keys[0], self.host) if self.keys else None

    def run(self, last_index: int, state: Any) -> Any:
        """Return the function's result, which may be a part of the state, or its `Rows`."""
        result = self._call(last_index, state)
        return result if self.location is None else Rows.of(self.location, result) or result

    def _call(self, last_index: int, state: Any) -> Any:
        try:
            part = part_of(state, self.path)
            if not isinstance(state, Guarded):
                return self.function(part, *self.args, **self.kwargs)
            call_identity = self.caller, self.path, self.function, self.kwargs
            call = Call(*call_identity, state, host=self.host, last_index=last_index)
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
        if type(result) is Rows:
            return result
        if self.encode is not None:
            note_tables(result)
            return self.encode(result)
        return result if _needs_no_copy(result) else copy_of(result)  # copying reads each table

    def is_slow_to_export(self, result: Any) -> bool:
        """Return whether `export` should run outside the event loop."""
        is_cheap = _needs_no_copy(result) if self.encode is None else type(result) is Rows
        return not is_cheap and is_large(result)


@define
class _SharedEncoding:
    """An encoding of a large answer that is in progress. Identical calls wait for it."""

    ended: trio.Event = Factory(trio.Event)
    index: Index | None = None
    """The result is from the state at this entry; None if there is no answer."""
    answer: Any = None


def find_query(machine: Replicated[Any], name: str) -> tuple[Path, CommandMethod]:
    """Return the path and the converter of the query `field.method`.

    Raise `MachineTooOld` if this release has no such method, and TypeError if it is not a query.
    """
    *fields, method = name.split(".")
    path = tuple(fields)
    state = machine.state
    query = (
        getattr(type(part_of(state, path)), method, None)
        if path in machine.commands.paths
        else None
    )
    if query is None:
        error = MachineTooOld(f"{type(state).__name__} has no method {name!r:.100}")
        raise with_code(error, ErrorCode.UNKNOWN_METHOD)
    return path, describe_query(machine.state_type, path, query)


class QueryRunner:
    """Answers the queries at one server, from its current state."""

    def __init__(self, server: Server, machine: Replicated[Any]) -> None:
        self.server: Server = server
        self.machine: Replicated[Any] = machine
        self._loop = loop_of(server)
        self._last_durations: dict[Hashable, float] = {}
        """The duration of the last run of each function."""
        self._slow_query_warnings = WarningLimit()
        self._last_answers = LastAnswers()
        self._encodings: dict[Hashable, _SharedEncoding] = {}
        self._validated_rows: WeakValueDictionary[bytes, Rows] = WeakValueDictionary()
        """The last result of each call, whose rows need not be examined again for a new client."""
        self.slow_query_lock: trio.Lock = trio.Lock()
        self._offload_limiter = trio.CapacityLimiter(OFFLOADED_MAX)
        self._is_simulated = is_simulated()
        self.current_at: float = -inf
        """The state has all writes that were complete at this time on trio's clock."""

    async def measure_age(self) -> None:
        """Keep `current_at` recent, for as long as this server reaches a majority."""
        with suppress(QuorumError):  # the server has stopped
            while True:
                await self.server.wait_leader()
                started_at = trio.current_time()
                with suppress(ProposalError):
                    await self.server.read_barrier()
                    self.current_at = started_at
                await trio.sleep(AGE_SECONDS)

    async def answer(self, query: Query) -> Any:
        """Return the exported result of a query."""
        answer = self._answer_inline if self.machine.in_thread else self.answer_or_postpone
        try:
            return await self.server.read_stale(partial(answer, query))
        except Postponed as postponed:
            finish = postponed.finish
        return await finish()

    def _answer_inline(self, query: Query) -> Any:
        """Answer in this thread, however long that takes."""
        refuse_if_diverged(self.server)
        started_at = perf_counter()
        answer = query.export(self._run_timed(query, query.code))
        self._warn_if_slow(query, started_at)
        return answer

    def answer_or_postpone(self, query: Query) -> Any:
        """Answer in the event loop, or raise `Postponed` if that may take long."""
        if self._is_simulated:
            return self._answer_inline(query)
        refuse_if_diverged(self.server)
        code = query.code
        if (seconds := self._last_durations.get(code)) is None:
            may_be_slow = query.encode is not None or self.machine.is_large()
        else:
            may_be_slow = seconds > INLINE_SECONDS_MAX
        if may_be_slow or query.is_retry:
            raise Postponed(partial(self._answer_in_thread, query))
        result = self._run_timed(query, code)
        if type(result) is Rows:
            return query.export(result)
        if (answer := self._last_answer(query, result)) is not None:
            return answer
        if query.identity in self._encodings or query.is_slow_to_export(result):
            index = self.server.applied_index
            raise Postponed(partial(self._export_large, query, result, index))
        return self._cache_answer(query, result, query.export(result))

    async def copy(self, answer: Any) -> Any:
        """Return a copy of a result that is already exported."""
        if _needs_no_copy(answer):
            return answer
        if not is_large(answer):
            return copy_of(answer)
        return await trio.to_thread.run_sync(copy_of, answer, limiter=self._offload_limiter)

    async def patch(self, query: Query, rows: Rows, base: Rows | None) -> Patch | bytes:
        """Encode a result for the clients that have `base`, or else for any client.

        A mutable row may have changed since the query ran. Then return the answer of another run.
        """
        known = base or self._validated_rows.get(query.keys[-1])
        spans, new = rows.changes_since(known)
        if not rows.sizes:
            validate = partial(rows.validate, known, spans, new)
            if not (await _in_thread(validate) if is_large(new) else validate()):
                answer: bytes = await self.answer(evolve(query, location=None))
                return answer
            self._validated_rows[query.keys[-1]] = rows
        if base is not None and saves_bytes(spans):
            body = await self._encode_copy(query, (), rows.result(new))
            growth = max(len(body), rows.row_bytes - base.row_bytes)  # spans may repeat old rows
            rows.answer_bytes = rows.answer_bytes or base.answer_bytes + growth
            if rows.answer_bytes <= PATCHED_BYTES_MAX:
                return Patch(rows, base, spans, body)
        body = await self._encode_copy(query, query.keys, rows.result())
        rows.answer_bytes = len(body)
        rows.digest = rows.digest or digest_of_answer(body)
        return Patch(rows, None, None, body)

    async def _encode_copy(self, query: Query, keys: tuple[bytes, ...], result: Any) -> bytes:
        """Encode a result that is not part of the state, so that commands need not wait."""
        assert query.encode is not None
        answer = self._last_answers.answer_for(keys, result)
        encode = partial(query.encode, result)
        if answer is None and not is_large(result):
            answer = encode()
        while answer is None:
            async with self._offload_limiter:
                answer = self._last_answers.answer_for(keys, result)
                started_at = perf_counter()
                answer = answer or await self._collect(await self._start_encoding(encode))
                self._warn_if_slow(query, started_at)
        self._last_answers.keep(keys, result, answer)
        return answer

    def _last_answer(self, query: Query, result: Any) -> bytes | None:
        return self._last_answers.answer_for(query.keys, result)

    def _cache_answer(self, query: Query, result: Any, answer: Any) -> Any:
        """Return an exported result, and remember it if it is for a client."""
        if type(answer) is bytes and query.keys:
            self._last_answers.keep(query.keys, result, answer)
        return answer

    def _run_timed(self, query: Query, code: Hashable) -> Any:
        started_at = perf_counter()
        try:
            return self.machine.read_stale(partial(query.run, self.machine.number))
        finally:
            if len(self._last_durations) > TIMED_FUNCTIONS_MAX:
                self._last_durations.clear()
            self._last_durations[code] = perf_counter() - started_at
            self._warn_if_slow(query, started_at)

    def _warn_if_slow(self, query: Query, started_at: float) -> None:
        """Log a query whose function, or the export of whose result, has taken long."""
        seconds = perf_counter() - started_at
        if seconds > WARNING_SECONDS and self._slow_query_warnings.allows(query.name):
            text = "the query %(query)s took %(seconds).1f s, and may have delayed commands: "
            if was_building_index(started_at):
                text += INDEX_ADVICE
            else:
                text += "let it read and return less, for example through an index or in pages"
            log_event(WARNING, "slow_query", text, query=query.name, seconds=seconds)

    def _is_quick(self, query: Query) -> bool:
        return self._last_durations.get(query.code, inf) <= INLINE_SECONDS_MAX

    async def _answer_in_thread(self, query: Query) -> Any:
        """Run a query in a thread, unless a call before this one changes its known speed."""
        finish = partial(self.answer, query)
        async with self._turn_of(query) as may_run:
            if may_run:
                refuse_if_diverged(self.server)
                index = self.server.applied_index
                result = await self._run_in_thread(query)
                if not query.is_slow_to_export(result):
                    return query.export(result)
                finish = partial(self._export_large, query, result, index)
        return await finish()

    @asynccontextmanager
    async def _turn_of(self, query: Query) -> AsyncIterator[bool]:
        """Yield True once commands are paused, or False if the query's known speed has changed."""
        was_quick = self._is_quick(query)
        # The lock lets commands run after each query. A failover has too many retries for that.
        async with nullcontext() if was_quick else self.slow_query_lock:
            if self._is_quick(query) != was_quick:
                yield False
                return
            async with self._loop.paused():
                yield self._is_quick(query) == was_quick

    async def _run_in_thread(self, query: Query) -> Any:
        """Run a query while commands are paused. An abandoned thread cannot be stopped."""
        async with background_tasks() as tasks:
            if query.is_retry:
                tasks.start_soon(self._limit_pause, query)
            run = self._loop.host.watchdog.run
            return await _in_thread(run, self._run_timed, query, query.code)

    async def _limit_pause(self, query: Query) -> None:
        await trio.sleep(PAUSE_SECONDS_MAX)
        self._last_durations[query.code] = inf  # this run may never report its duration
        while self.server.statistics().keeps_up:  # noqa: ASYNC110 - there is no event for it
            await trio.sleep(self._loop.config.heartbeat)
        raise CommandFailed(
            f"{query.function.__qualname__} got no answer at its first attempt, and its retry has "
            f"delayed writes for {PAUSE_SECONDS_MAX:g} s, so it was abandoned: look for `stuck` in "
            f"the servers' logs before you call it again"
        )

    async def _export_large(self, query: Query, result: Any, index: Index) -> Any:
        """Export the result from the state at `index`, or from a later state."""
        query = evolve(query, location=None)  # equal calls share the answer, so it must be bytes
        if query.encode is not None and is_noting_reads():
            # A child process or another call encodes the result, and neither reports what it reads.
            async with self._loop.paused():
                await _in_thread(note_tables, result)
        if (call := query.identity) is None:
            return (await self._offload(query, result, index))[0]
        while (in_progress := self._encodings.get(call)) is not None:
            await in_progress.ended.wait()
            if in_progress.index is not None and in_progress.index >= index:
                return in_progress.answer
        encoding = self._encodings[call] = _SharedEncoding()
        try:
            encoding.answer, encoding.index = await self._offload(query, result, index)
        finally:
            del self._encodings[call]
            encoding.ended.set()
        return encoding.answer

    async def _offload(self, query: Query, result: Any, index: Index) -> tuple[Any, Index]:
        """Return the exported result and its index. Rerun the query if the state has changed."""
        async with self._offload_limiter:
            if (answer := self._last_answer(query, result)) is not None:
                return answer, index  # another token has had the same result
            async with self._loop.paused():
                refuse_if_diverged(self.server)
                if index != self.server.applied_index:
                    index = self.server.applied_index
                    result = await self._run_in_thread(query)
                    if (answer := self._last_answer(query, result)) is not None:
                        return answer, index
                started_at = perf_counter()
                if query.encode is None:
                    copy = await _in_thread(query.export, result)
                    self._warn_if_slow(query, started_at)
                    return copy, index
                data = await self._start_encoding(partial(query.encode, result))
            if (answer := await self._collect(data)) is not None:
                self._warn_if_slow(query, started_at)
                return self._cache_answer(query, result, answer), index
        return await self._offload(query, result, index)  # the offloader now uses a thread

    def _start_encoding(self, encode: Callable[[], bytes]) -> Awaitable[SnapshotData]:
        return busy_clock().wait_for(self._loop.offloader.run(encode))

    async def _collect(self, data: SnapshotData) -> bytes | None:
        """Return the answer of the offloader; None if its child process is lost."""
        try:
            return await busy_clock().wait_for(self._loop.offloader.collect(data))
        except ChildLost:
            return None
        except ValueError as error:  # a child process reports only the text of its error
            raise TypeError(str(error)) from None


def _needs_no_copy(result: object) -> bool:
    return type(result) in SCALARS or is_shareable(result)


def _in_thread(function: Callable[..., Any], *args: Any) -> Awaitable[Any]:
    return busy_clock().wait_for(trio.to_thread.run_sync(function, *args, abandon_on_cancel=True))
