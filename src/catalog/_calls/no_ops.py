"""Answers no-op commands from callers that have no write permission at all.

Destroying an unknown session needs no permission, as in Consul. But a log entry costs every server
a disk write, and earns its sender a client session. The servers therefore deny such a command
unless the caller has `ANY_WRITE`. That denial proves that the command was a no-op, so its result
can be computed with reads.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from attrs import evolve

from catalog._registry.indexes import Indexes
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.steps import DestroySession, ReadNode, RegisterNode, Step
from catalog._registry.transactions import Outcome, StepOutcome, Transactions
from quorumkit._error_codes import ErrorCode, code_of

Read: TypeAlias = Callable[..., Awaitable[Any]]
"""See `Servers.read`."""


def is_no_op(denial: Exception) -> bool:
    """Return whether the servers denied a command only because the caller lacks `ANY_WRITE`."""
    return code_of(denial) == ErrorCode.NO_OP


async def _latest_index(read: Read, *_args: object, **_kwargs: object) -> int:
    """Return the result of a command that has changed nothing: the latest index."""
    return int(await read(Indexes.latest))


async def _no_session(_read: Read, session: str) -> None:  # noqa: ARG001 - as in `Sessions.renew`
    """Return `None`, which is the result of renewing a session that does not exist."""
    return


async def _outcome(read: Read, steps: tuple[Step, ...], *, values: bool = True) -> Outcome:
    """Compute the outcome of a transaction that changes nothing, by using only reads.

    Its only write steps register a node that is unchanged, or destroy a session that is unknown.
    As in `Transactions.apply`, a successful outcome has no `parts` unless `values` is true.
    """
    reads = tuple(_as_read(step) for step in steps if not isinstance(step, DestroySession))
    outcome: Outcome
    if reads:
        outcome = await read(Transactions.read, reads)
    else:
        outcome = Outcome(await _latest_index(read), ())
    if outcome.ok and not values:
        return evolve(outcome, parts=())
    return evolve(outcome, parts=_align_with_steps(outcome.parts, steps))


def _align_with_steps(
    read_outcomes: tuple[StepOutcome, ...], steps: tuple[Step, ...]
) -> tuple[StepOutcome, ...]:
    """Return one outcome per step. A `DestroySession` was not run, so it gets an empty one."""
    remaining = iter(read_outcomes)
    aligned = []
    for step in steps:
        if isinstance(step, DestroySession):
            aligned.append(StepOutcome())
        else:
            aligned.append(next(remaining))
    return tuple(aligned)


def _as_read(step: Step) -> Step:
    """Replace the registration of an unchanged node with a read of that node."""
    return ReadNode(step.node.name) if isinstance(step, RegisterNode) else step


NO_OP_RESULTS: Final[dict[object, Callable[..., Awaitable[Any]]]] = {
    Services.register_node: _latest_index,
    Sessions.destroy: _latest_index,
    Sessions.renew: _no_session,
    Transactions.apply: _outcome,
}
"""For each command, a function that computes its result from a `Read` and its arguments."""
