"""Lets identical calls share one run, so that a further subscriber costs a record and no task.

Calls are identical if their frames are equal. A frame contains the caller's token, so all callers
of a run have the same rights, and a revocation that ends the run ends all their calls.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, NamedTuple, TypeAlias

import trio
from attrs import Factory, define

from catalog._cluster.fairness import take_turn
from catalog._cluster.rpc.channel import Frame
from catalog._cluster.rpc.offers import AgentCall


class Result(NamedTuple):
    """The result of one run of a call."""

    call: AgentCall
    value: Any
    deltas: dict[Hashable, Any]
    """What the `DeltaCodec` has computed from this result, to be reused for other callers."""


Outcome: TypeAlias = Result | Frame
"""A result, or the frame of a failure."""


class _CallKey(NamedTuple):
    """What identical calls have in common."""

    method: str
    body: bytes
    """The encoded token and arguments."""


@define(eq=False)
class _Run:
    """One execution of a call, and the callers that wait for it."""

    key: _CallKey
    callers: dict[SharedCall, None] = Factory(dict)
    scope: trio.CancelScope = Factory(trio.CancelScope)


@define(eq=False, weakref_slot=False)
class SharedCall:
    """A call that waits for the outcome of a shared run."""

    number: int
    size: int
    """The bytes that are charged for this call."""
    on_finished: Callable[[SharedCall, Outcome], None]
    run: _Run | None = None

    def cancel(self) -> None:
        """Stop waiting for the outcome, and cancel the run if no other call waits for it."""
        if self.run is None:
            return
        del self.run.callers[self]
        if not self.run.callers:
            self.run.scope.cancel()


class SharedCalls:
    """The shared runs of an agent.

    Args:
        nursery: the agent's own, so that a run outlives the connection that began it.
        may_share: returns whether one access decision may stand for several calls.
        waits: the method that waits for a change. A call may join its run at any time.
        reads: the method that reads the current state. A call may join its run only until that
            begins, because the result must include all writes that preceded the call.

    """

    def __init__(
        self, nursery: trio.Nursery, may_share: Callable[[], bool], *, waits: str, reads: str
    ) -> None:
        self._nursery = nursery
        self._may_share = may_share
        self._waits = waits
        self._reads = reads
        self._open_runs: dict[_CallKey, _Run] = {}
        """The runs that further calls may still join."""

    @property
    def joined_count(self) -> int:
        """The number of waiting calls that share the run of an earlier call."""
        count = 0
        for run in self._open_runs.values():
            if run.key.method == self._waits and run.callers:
                count += len(run.callers) - 1  # all but the first
        return count

    def accepts(self, method: str, *, is_alone: bool) -> bool:
        """Return whether a call of `method` should use a shared run.

        `is_alone` means that its connection has no other call in flight. Such a read is not shared,
        because it is quicker in a task of its own.
        """
        is_wait = method == self._waits
        is_concurrent_read = method == self._reads and not is_alone
        return (is_wait or is_concurrent_read) and self._may_share()

    def join(
        self, call: SharedCall, frame: Frame, execute: Callable[[], Awaitable[Outcome]]
    ) -> None:
        """Add a call to the run of an identical one, or else start a run with `execute`."""
        key = _CallKey(frame.label, frame.body)
        run = self._open_runs.get(key)
        if run is None or run.scope.cancel_called:
            run = _Run(key)
            self._open_runs[key] = run
            self._nursery.start_soon(self._run, run, execute)
        call.run = run
        run.callers[call] = None

    async def _run(self, run: _Run, execute: Callable[[], Awaitable[Outcome]]) -> None:
        """Execute a call once, and hand the outcome to all of its callers."""
        with run.scope:
            await take_turn()
            if run.key.method == self._reads:  # a later caller must not get an earlier state
                self._close_to_new_calls(run)
            outcome = await execute()
            for call in run.callers:
                call.on_finished(call, outcome)
        self._close_to_new_calls(run)

    def _close_to_new_calls(self, run: _Run) -> None:
        """Make later identical calls start a new run instead of joining this one."""
        if self._open_runs.get(run.key) is run:
            del self._open_runs[run.key]
