"""Futures for pending requests, and the errors that settle them. They need no event loop."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from math import inf
from typing import Any, TypeAlias

import outcome
from attrs import define, field

from quorum._core.effects import Refusal, Refuse
from quorum._core.messages import Index, NodeId, Term
from quorum.errors import (
    ACCEPT_STATE_ADVICE,
    ChangeRefused,
    DiskStalled,
    Indeterminate,
    NotLeader,
    Overloaded,
    ProposalError,
    QuorumError,
    ServerRemoved,
    StateDiverged,
    Stopped,
    Superseded,
    Unavailable,
)

MakeError: TypeAlias = Callable[[], QuorumError]
"""Makes an error. Each caller gets its own exception object, because a shared one would collect the
tracebacks of all callers."""


class Result(outcome.Outcome[Any]):
    """Like `outcome.Value`, but cheaper to create, and it can be unwrapped more than once."""

    __slots__ = ("value",)
    __setattr__ = object.__setattr__
    __delattr__ = object.__delattr__

    def __init__(self, value: object) -> None:
        self.value = value

    def unwrap(self) -> Any:
        """Return the value."""
        return self.value

    def send(self, gen: Any) -> Any:
        """Send the value into a generator."""
        return gen.send(self.value)

    async def asend(self, agen: Any) -> Any:
        """Send the value into an async generator."""
        return await agen.asend(self.value)


NO_RESULT = Result(None)
"""Wakes a task with None, without the cost of a new `outcome.Value`."""


Callback: TypeAlias = Callable[["outcome.Maybe[Any]"], None]
"""Receives an outcome, whose `unwrap()` returns the result or raises the error."""


class Future:
    """A pending result with a single waiter.

    Every request creates a future, so creation must be cheap. The class therefore has no
    constructor, and its field defaults are class attributes.
    """

    result_count: int | None = None
    """The number of results for a multi-command request; None for a single command."""
    results: Sequence[Any] = ()
    """The results that have arrived so far, if the caller waits for a list."""
    _callback: Callback | None = None
    _early_outcome: outcome.Maybe[Any] | None = None
    """The outcome, if it came before the caller began to wait."""

    def then(self, callback: Callback) -> None:
        """Register the single callback, calling it immediately if the future is complete."""
        self._callback = callback
        if self._early_outcome is not None:
            callback(self._early_outcome)

    def settle(self, result: object) -> None:
        """Complete the future with a result."""
        self._complete(Result(result))

    @staticmethod
    def settle_each(waiters: Sequence[Future], results: Iterable[object]) -> None:
        """Complete each future with its result."""
        shared = NO_RESULT
        for waiter, result in zip(waiters, results):  # noqa: B905 - the results may be endless
            if result is not shared.value:
                shared = Result(result)
            waiter._complete(shared)  # noqa: SLF001

    def fail(self, error: QuorumError) -> None:
        """Complete the future with an error."""
        self._complete(outcome.Error(error))

    def _complete(self, result: Any) -> None:
        if self._callback is not None:
            self._callback(result)
        else:
            self._early_outcome = result


class SharedFuture:
    """A pending result shared by several readers."""

    callers: int = 1
    """The number of requests that share this future, including cancelled ones."""
    expires: float = inf
    """The time, on the driver's clock, at which the request times out."""
    _callbacks: tuple[Callback, ...] = ()
    _result: Any = None
    _error: MakeError | None = None

    def then(self, callback: Callback) -> None:
        """Add a callback, calling it immediately if the future is complete."""
        if self._error is not None:
            callback(outcome.Error(self._error()))
        elif self._result is not None:
            callback(self._result)
        else:
            self._callbacks += (callback,)

    def settle(self, result: object) -> None:
        """Complete the future with this result for all callers."""
        self._result = Result(result)
        for callback in self._callbacks:
            callback(self._result)

    def fail(self, error: MakeError) -> None:
        """Complete the future with this error for all callers."""
        self._error = error
        for callback in self._callbacks:
            callback(outcome.Error(error()))


@define(eq=False)
class RequestGroup:
    """Callers that share one request to the core."""

    waiters: list[Future] = field(factory=list)
    """Callers without an answer. A group without any is finished."""
    commands: list[bytes] = field(factory=list)
    """The commands, until they have an index in the log."""
    size: int = 0
    """Payload bytes of the commands."""
    has_lists: bool = False
    """True if a caller waits for a list of results."""
    change: bool = False
    """True for a change of members. A change of voters is complete only when the final
    configuration is applied, which follows the joint configuration at the request's own index."""
    leaves: bool = False
    """True if the change removes this server, which may then never receive the final
    configuration."""
    first: Index = 0
    """Index of the first entry without a result, once the request is in the log."""
    stop: Index = 0
    """One past the index of the last entry, once the request is in the log."""
    term: Term = 0
    expires: float = inf
    """The time, on the driver's clock, at which the callers get an error."""
    has_lost_leader: bool = False
    """True if the leader that appended the entries of this group is gone."""

    @property
    def entries(self) -> int:
        """The number of entries that the callers wait for."""
        return len(self.commands) or len(self.waiters)

    def settle(self, result: object) -> None:
        """Deliver this answer to all callers."""
        Future.settle_each(self.waiters, repeat(result))
        self.waiters.clear()

    def fail(self, error: MakeError) -> None:
        """Fail all callers with this error."""
        for waiter in self.waiters:
            waiter.fail(_partial_result_error(waiter) if waiter.results else error())
        self.waiters.clear()

    def deliver_results(self, results: Sequence[Any]) -> None:
        """Distribute the results among the callers in order."""
        if len(results) == len(self.waiters) and not self.has_lists:
            Future.settle_each(self.waiters, results)
            self.waiters.clear()
            return
        consumed = completed = 0
        stop = len(results)
        for waiter in self.waiters:
            if consumed == stop:
                break
            if waiter.result_count is None:
                waiter.settle(results[consumed])
                consumed += 1
            else:
                missing = waiter.result_count - len(waiter.results)
                waiter.results = [*waiter.results, *results[consumed : consumed + missing]]
                consumed = min(consumed + missing, stop)
                if len(waiter.results) < waiter.result_count:
                    break
                waiter.settle(waiter.results)
            completed += 1
        del self.waiters[:completed]


def refused(refusal: Refuse, silent: tuple[NodeId, ...] = ()) -> QuorumError:
    """Return the error for a request that the core refused; `silent` voters do not answer."""
    match refusal.reason:
        case Refusal.NOT_LEADER | Refusal.TRANSFERRING:
            error = NotLeader(refusal.leader, silent)
            if refusal.detail:
                error.why_no_leader = refusal.detail
            return error
        case Refusal.STALLED:
            return DiskStalled(None)
        case Refusal.REMOVED:
            return removed()
        case Refusal.DIFFERS:
            return diverged_error()
        case Refusal.TIED:
            return StateDiverged(
                f"{refusal.reason.value}, so this server serves no linearizable read: follow "
                f'"Replicas diverge" in the runbook, docs/raft/operations.md'
            )
        case Refusal.OVERLOADED:
            return Overloaded(
                "too many bytes wait for a majority or for the state machine: back off, then retry"
            )
        case Refusal.DISK_FULL:
            return Overloaded(f"{refusal.reason.value}: free some space there, then retry")
        case Refusal.PAUSED | Refusal.TOO_EARLY:
            return Overloaded(f"{refusal.reason.value}: back off, then retry")
        case Refusal.NO_TAKEOVER:
            return ChangeRefused(f"{refusal.reason.value}; check which server leads, then retry")
        case Refusal.UNKNOWN:
            return Indeterminate("the request was forwarded to the leader, which has not answered")
        case (
            Refusal.CHANGE_PENDING
            | Refusal.CONFLICT
            | Refusal.UNFIT
            | Refusal.NO_MAJORITY
            | Refusal.TOO_LARGE
            | Refusal.TOO_OLD
            | Refusal.PASSED
            | Refusal.DRY_RUN_OUTDATED
        ):
            detail = f" ({refusal.detail})" if refusal.detail else ""
            return ChangeRefused(f"{refusal.reason.value}{detail}")


def removed() -> ServerRemoved:
    """Return the error for a request at a server that does not belong to the cluster any more."""
    return ServerRemoved(
        "this server was removed from the cluster: ask another server, and stop this one",
        in_doubt=False,
    )


def diverged_error() -> StateDiverged:
    """Return the error for a request to a server that has diverged from the majority."""
    return StateDiverged(
        f"{Refusal.DIFFERS.value}: ask another server, and see this one's log. "
        f"{ACCEPT_STATE_ADVICE}"
    )


def superseded() -> ProposalError:
    """Return the error for a command at whose index another term's entry was applied."""
    return Superseded("another leader's entry took the place of this one: retry")


def skipped() -> ProposalError:
    """Return the error for a command whose index is covered by a snapshot."""
    return Indeterminate(
        "a snapshot from the leader replaced this part of the log, so the outcome cannot be seen "
        "here"
    )


def overdue(silent: tuple[NodeId, ...] = ()) -> ProposalError:
    """Return the error for a command whose outcome is still unknown long after its leader left."""
    reason = f" ({', '.join(silent)} do not answer)" if silent else ""
    return Indeterminate(f"the leader was lost, and no new one has decided since{reason}")


def timed_out() -> ProposalError:
    """Return the error for a change that has no result after the server's timeout."""
    return Indeterminate("the request has no result in time")


def read_timed_out() -> ProposalError:
    """Return the error for a read that has no answer after the server's timeout."""
    return Unavailable("this server has not confirmed and applied the newest entries in time")


def stalled() -> ProposalError:
    """Return the error for a command that this server cannot apply, because its disk hangs."""
    return Indeterminate(
        "the disk of this server has stalled during the request: ask another server"
    )


def interrupted() -> ProposalError:
    """Return the error for a command that was in the log when this server stopped serving."""
    return Indeterminate(
        "this server stopped, or was removed, during the request: ask another server"
    )


def stopped() -> QuorumError:
    """Return the error for a request that came after the server was stopped."""
    return Stopped("this server has stopped: ask another one", in_doubt=False)


def _partial_result_error(waiter: Future) -> ProposalError:
    return Indeterminate(
        f"the first {len(waiter.results)} of {waiter.result_count} commands happened, in order, "
        f"and the others have no result"
    )
