"""A user's state machine in the simulator, with the user's own checks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from attrs import field, frozen

from quorum.machine.sessions import Sessions
from quorum.machine.state_machine import StateMachine
from quorum.objects.replicated_object import Replicated, with_sessions
from quorum.testing.determinism import opened
from quorum.testing.history import History
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.raft.world.machines import Workload
from tests.simulation.raft.world.trial import where


def _nothing(_: Random) -> bytes:
    raise AssertionError("the workload makes the commands")


@frozen
class MachineUnderTest(Workload):
    """The state machine (see `in_sessions`), the history of its clients, and the user's checks."""

    command: Callable[[Random], bytes] = _nothing
    invariant: Callable[[Any], object] | None = None
    outcome: Callable[[Any, dict[str, Any]], object] | None = None
    history: History = field(factory=History)

    def read(self, machine: StateMachine, key: str) -> Any:
        """Return the state machine itself; the client reads it before the next event."""
        del key
        return inside(machine)

    def check(self, machine: StateMachine) -> None:
        """Check the user's invariant for a replica."""
        if self.invariant is not None:
            _put("Invariant", self.invariant, inside(machine))

    def judge(self, machines: Sequence[StateMachine]) -> None:
        """Check the history of the clients, and the user's condition for the end of a run."""
        self.history.check()
        if self.outcome is not None and machines:
            _put("Outcome", self.outcome, list(map(inside, machines)), self.history.notes)


def without_sessions(machine: StateMachine) -> StateMachine:
    """Return the state machine without its sessions."""
    return machine.machine if isinstance(machine, Sessions) else machine


def inside(machine: StateMachine) -> Any:
    """Return the user's own object: a state machine, or an object with commands."""
    machine = without_sessions(machine)
    return machine.state if isinstance(machine, Replicated) else machine


def in_sessions(make: Callable[[], Any]) -> Callable[[], StateMachine]:
    """Return a function that makes state machines with sessions.

    `make` returns a state machine, or an object with commands. Commands without a session are
    passed through.
    """
    if not callable(make):
        raise TypeError(
            f"give the class {type(make).__name__}, not an object of it: each server makes its own"
        )

    def made() -> StateMachine:
        machine = make()
        machine = opened(machine if hasattr(machine, "apply") else with_sessions(machine))
        return machine if isinstance(machine, Sessions) else Sessions(machine)

    return made


def _put(promise: str, question: Callable[..., object], *subjects: object) -> None:
    try:
        question(*subjects)
    except Exception as error:
        raise Violation(promise, where(error)) from error
