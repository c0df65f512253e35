"""Compares the replicas of a simulated run with a state machine that applies each command once.

That machine, the reference, never restarts and never restores a snapshot. It receives each entry
individually, as soon as any server has applied it, whereas the servers receive runs of any length.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context
from copy import deepcopy
from hashlib import blake2b
from typing import Any, Final

from attrs import define

from quorum._core.messages import Entries, Index, Kind, NodeId, read_version
from quorum._machine.sessions import Sessions
from quorum._machine.state_machine import (
    Failed,
    Results,
    StateMachine,
    resume_version,
    switch_version,
)
from quorum._objects.replicated_object import Replicated
from quorum.testing._divergence import describe_divergence, describe_results, is_call
from quorumkit._simulation.run import Run, describe, require_passed

STATES_KEPT_MAX: Final = 100
"""The newest states that are kept, to describe a divergence. Older ones leave only a hash."""

SHARED_STATE_CAUSES: Final = (
    "state in a class attribute or a global variable, a result that is a part of the state, and a "
    "read that changes it"
)
"""The causes of a divergence besides those of `determinism.CAUSES`."""

SNAPSHOT_INTERVAL: Final = 10
"""Entries between two snapshots of the reference. Servers only log it if a snapshot fails."""


class Reference:
    """The results and the states that each replica must have, by index."""

    def __init__(
        self, run: Run, machine: StateMachine, invariant: Callable[[Any], object] | None
    ) -> None:
        self.index: Index = 0
        """The last entry that any server has applied."""
        self.refusal: str = ""
        """The reason of the last command that failed."""
        self.run: Run = run
        self._machine = machine
        self._invariant = invariant
        self._version = 1
        self._commands: dict[Index, Entries] = {}
        self._results: dict[Index, Any] = {}
        self._hashes: dict[Index, bytes] = {}
        self._states: dict[Index, bytes] = {}
        resume_version(machine, 1, 0)

    def compare_results(self, name: NodeId, entries: Entries, results: Sequence[Any]) -> None:
        """Apply the new entries; fail the run if a server produced different results."""
        for index, result in enumerate(results, entries.first):
            if index > self.index:
                with self._fail_run_on_error(f"State machine, at entry {index}"):
                    self._apply(entries.slice(index, index + 1))
            if self.run.failure is None and not _are_equal(result, self._results[index]):
                description = describe_results(self._commands[index], result, self._results[index])
                self._report_divergence(name, description)

    def compare_state(self, name: NodeId, machine: StateMachine, index: Index, when: str) -> None:
        """Fail the run if a server's state at this index differs, or breaks the invariant."""
        if self.run.failure is not None:
            return
        with self._fail_run_on_error(f"State machine of {name}, at entry {index}"):
            state = _state_of(machine)
            if _hash(state) != self._hashes[index]:
                expected = self._states.get(index, b"")
                description = describe_divergence(self._commands, index, state, expected)
                self._report_divergence(name, f"{when}{description}")
        self._check_invariant(machine)

    def _apply(self, entry: Entries) -> None:
        self.index = index = entry.first
        result = None
        if entry.kinds[0] == Kind.COMMAND:
            self._commands[index] = entry
            (result,) = Context().run(self._machine.apply, entry)
            if is_call(entry.payloads[0]):
                self._count(result)
        elif entry.kinds[0] == Kind.VERSION:
            version = read_version(entry.payloads[0])
            switch_version(self._machine, self._version, version, index, entry.stamps[0])
            self._version = version
        self._results[index] = result
        with suppress(TypeError):  # a memoryview, for example, cannot be copied
            self._results[index] = deepcopy(result)  # it may be a part of the state
        self._states[index] = state = _state_of(self._machine)
        self._states.pop(index - STATES_KEPT_MAX, None)
        self._hashes[index] = _hash(state)
        self._check_invariant(self._machine)
        if index % SNAPSHOT_INTERVAL == 0:
            _check_snapshot(self._machine)

    def _count(self, result: object) -> None:
        if isinstance(result, Results):
            for item in result:
                if item is not None:  # a gap
                    self._count(item)
        elif isinstance(result, Failed):
            self.refusal = result.reason
        else:
            self.run.counts["commands"] += 1

    def _check_invariant(self, machine: StateMachine) -> None:
        if self._invariant is not None:
            with self._fail_run_on_error("Invariant"):
                require_passed(self._invariant, self._invariant(user_object(machine)))

    def _report_divergence(self, name: NodeId, description: str) -> None:
        self.run.fail(
            f"State Machine Safety: {name} differs from a replay of the log {description}. Also "
            f"look for {SHARED_STATE_CAUSES}"
        )

    @contextmanager
    def _fail_run_on_error(self, title: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - whatever the user's code raises is a finding
            self.run.fail(f"{title}: {describe(error)}", error)


@define
class ComparingObserver:
    """The `Observer` of one server, from its start to its crash."""

    name: NodeId
    reference: Reference
    machine: StateMachine | None = None
    """The server's state machine; None until it has applied or restored something."""

    def applied(self, machine: StateMachine, entries: Entries, results: Sequence[Any]) -> None:
        """See `Observer`."""
        self.machine = machine
        self.reference.compare_results(self.name, entries, results)
        self.reference.compare_state(self.name, machine, entries.last, "")

    def restored(self, machine: StateMachine, index: Index) -> None:
        """See `Observer`."""
        self.machine = machine
        self.reference.run.counts["restores"] += 1
        self.reference.compare_state(self.name, machine, index, "once it has restored a snapshot ")


def without_sessions(machine: StateMachine) -> StateMachine:
    """Return the state machine without its sessions."""
    return machine.machine if isinstance(machine, Sessions) else machine


def user_object(machine: StateMachine) -> Any:
    """Return the user's own object: a state machine, or an object with commands."""
    machine = without_sessions(machine)
    return machine.state if isinstance(machine, Replicated) else machine


def _state_of(machine: StateMachine) -> bytes:
    """Return bytes that are equal for equal states."""
    if machine.has_digest:
        try:
            data = machine.state_digest()
        except Exception:
            machine.snapshot()  # if this fails too, its error names the field
            raise
    else:
        data = without_sessions(machine).snapshot()
    return data if isinstance(data, bytes) else b"".join(data)


def _check_snapshot(machine: StateMachine) -> None:
    """Take a snapshot, and raise if a server would not save it."""
    data = machine.snapshot()
    for chunk in [data] if isinstance(data, bytes) else data:
        if not isinstance(chunk, bytes):
            raise TypeError(f"a chunk of a snapshot must be bytes, not {type(chunk).__name__}")


def _hash(state: bytes) -> bytes:
    return blake2b(state, digest_size=16).digest()


def _are_equal(result: Any, expected: Any) -> bool:
    """Return True for equal results, and for those that cannot be compared by their values."""
    with suppress(ValueError):  # the comparison of two arrays is neither true nor false
        if result == expected:
            return True
    comparison: Any = type(result).__eq__
    if type(result) is type(expected):
        if comparison is object.__eq__:
            return True
        if isinstance(result, list | tuple):
            return len(result) == len(expected) and all(map(_are_equal, result, expected))
        if comparison is dict.__eq__ and result.keys() == expected.keys():
            return all(_are_equal(value, expected[key]) for key, value in result.items())
    return repr(result) == repr(expected)  # NaN is unequal to itself
