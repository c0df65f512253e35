"""Equal queries share one run on a server, whoever sends them.

A change wakes all readers of a query at once. The first one runs the query, and the others get the
same result, with the same encoding.

A result can depend on the reader's permissions (`Table.visible`). So a run records each permission
that it checks, with the answer. Another reader shares the result only if these checks give the same
answers for that reader.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Any, Final, TypeAlias, cast

import trio
from attrs import frozen

from catalog.errors import ProtocolError
from catalog.rpc.codec import Deferred, dumps
from catalog.rpc.converters import is_ours
from catalog.rpc.needs import UNRESTRICTED, Caller
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.query import QueryRequest, UserQueryRequest
from catalog.store.schema import check_result
from catalog.store.store import Found, ReplicatedStore
from quorum.objects.large_results import is_large

RUNS_MAX: Final = 256
"""The runs that a server keeps; a further one replaces the oldest."""
KEEP_SECONDS: Final = 5.0
"""A run is forgotten after this time. The readers that share it all come soon after a change."""
ROWS_UNCOUNTED_MAX: Final = 2000
"""A built-in query with at most this many rows counts as small, without a look at its values."""

Question: TypeAlias = tuple[Callable[[Caller], object], object]
"""A check of the reader's permissions that a query has made, and its result."""


class LargeResult:
    """A result that is checked and encoded in a thread. Rows never change, so commands go on."""

    def __init__(self, query: QueryRequest[Any], encoding: Deferred) -> None:
        self._query, self._encoding = query, encoding
        self._lock = trio.Lock()
        self._is_prepared = False

    async def prepare(self) -> None:
        """Do that once for all readers; raise as `check_result` does."""
        async with self._lock:
            if not self._is_prepared:
                await trio.to_thread.run_sync(self._prepare)

    def _prepare(self) -> None:
        check_result(self._query, self._encoding.value)
        with suppress(ProtocolError):  # the size limit of messages does not concern local readers
            self._encoding.encoded()
        self._is_prepared = True


@frozen
class Run:
    """The result of a query, and the circumstances under which it was found."""

    found: Found[Any]
    encoding: Deferred | None = None
    """The result as bytes, once the first reader has needed these."""
    questions: tuple[Question, ...] = ()
    applied: int = 0
    time: float = 0.0
    large_result: LargeResult | None = None


class _Interviewed:
    """A proxy for the `Caller` of a query, which records each check of its permissions."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self.questions: list[Question] = []

    def __getattr__(self, name: str) -> Any:
        if not callable(getattr(self._caller, name)):
            return self._ask(lambda caller: getattr(caller, name))
        return lambda *args: self._ask(lambda caller: getattr(caller, name)(*args))

    def _ask(self, question: Callable[[Caller], object]) -> object:
        answer = question(self._caller)
        self.questions.append((question, answer))
        return answer


class SharedRuns:
    """The latest runs of queries on one store."""

    def __init__(
        self, store: ReplicatedStore, find: Callable[[QueryRequest[Any]], Found[Any]]
    ) -> None:
        self._store = store
        self._find = find
        self._runs: dict[Hashable, Run] = {}
        """By query, the oldest first."""

    def run(self, query: QueryRequest[Any], *, now: float) -> Run:
        """Return a current run of a query."""
        if query.after is None and not isinstance(query, UserQueryRequest):
            # For built-in queries, running is cheaper than looking for a shared run.
            return _with_checked_result(Run(self._find(query)), query)
        caller = query.caller
        fields = dumps(query.without_options())
        for_all: tuple[object, ...] = (
            type(query),
            fields,
            caller is UNRESTRICTED,
            self._store.restored,
        )
        for_equals = for_all, caller.fingerprint
        run = self._runs.get(for_equals) or self._runs.get(for_all)
        if run is None or not self._is_valid(run, query):
            run = self._run_anew(query, now)
            self._runs.pop(for_equals, None)
            self._runs.pop(for_all, None)
            self._runs[for_equals if run.questions else for_all] = run
            if len(self._runs) > RUNS_MAX:
                del self._runs[next(iter(self._runs))]
        return run

    def forget_old(self, *, now: float) -> None:
        """Release the results that no reader is likely to ask for."""
        self._runs = {key: run for key, run in self._runs.items() if now - run.time < KEEP_SECONDS}

    def _run_anew(self, query: QueryRequest[Any], now: float) -> Run:
        reader = _Interviewed(query.caller)
        if query.caller is not UNRESTRICTED:
            query = evolve_unchecked(query, caller=cast("Caller", reader))
        found = self._find(query)
        encoding = Deferred(found[0], query.value_type)
        run = Run(found, encoding, tuple(reader.questions), self._store.applied, now)
        return _with_checked_result(run, query)

    def _is_valid(self, run: Run, query: QueryRequest[Any]) -> bool:
        # A reader that waits for a change cares only about the rows that the query has read, so a
        # run stays valid until these change. For any other reader, each log entry makes the run
        # invalid, because the query may use `db.clock`, for example.
        follows_rows = query.after is not None and isinstance(query, UserQueryRequest)
        if run.applied != self._store.applied and not (follows_rows and self._has_same_rows(run)):
            return False
        return all(question(query.caller) == answer for question, answer in run.questions)

    def _has_same_rows(self, run: Run) -> bool:
        db, (_, index, topics) = self._store, run.found
        return all(db[db.tables[name]].index_of(*group) <= index for name, *group in topics)


def _with_checked_result(run: Run, query: QueryRequest[Any]) -> Run:
    """Check a small result now, and leave a large one to its `LargeResult`."""
    value = run.found[0]
    has_many_rows = type(value) is tuple and len(value) > ROWS_UNCOUNTED_MAX
    if value is None or (is_ours(type(query)) and not has_many_rows):
        return run
    if not is_large(value):
        check_result(query, value)
        return run
    encoding = Deferred(value, query.value_type)
    return evolve_unchecked(run, encoding=encoding, large_result=LargeResult(query, encoding))
