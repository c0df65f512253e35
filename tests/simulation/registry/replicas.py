"""Compares the servers of one data centre with a reference, which applies each entry once.

The reference gets an entry when the first server has applied it. It never restarts, and never
restores a snapshot. `invariants` describes the promises `Replica` and `Stamp`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from typing import Any

from attrs import define, field

import quorum
from catalog import BaseRegistry, Registry
from quorum._core.messages import Entries, Kind, read_version
from quorum._machine.sessions import Sessions
from quorum._machine.state_machine import StateMachine, switch_version
from quorum._objects.large_results import RESULT_BYTES_MAX
from quorum._replica.replica import WINDOW_MAX

__all__ = ["APPLY_SECONDS_MAX", "DRIFT", "Replicas", "Violation"]

COMPARED_EVERY = 16
"""Log entries between two comparisons of complete replicas."""
APPLY_SECONDS_MAX = 5.0
"""The longest time from the stamp of an entry until a server applies it."""
DRIFT = 0.02
"""The largest difference in speed between two clocks."""


class Violation(AssertionError):
    """A property is violated; `promise` is its name in the list of `invariants` or of `chaos`."""

    def __init__(self, promise: str, detail: str) -> None:
        super().__init__(f"{promise}: {detail}")
        self.promise = promise
        self.detail = detail


class Reference(quorum.lowlevel.Replicated[Any]):
    """A machine that reports each command. An entry may have several, or repeat earlier ones."""

    def __init__(self, state: BaseRegistry, report: Callable[[quorum.Call], None]) -> None:
        super().__init__(state)
        self._report = report
        self._calls: list[quorum.Call] = []

    def _run(self, found: Any, caller: str, arguments: dict[str, Any], at: quorum.Moment) -> Any:
        self._calls.append(self._call_of(found, caller, arguments, at))
        return super()._run(found, caller, arguments, at)

    def _apply(self, *call: Any) -> Any:
        result = super()._apply(*call)
        if self._calls:
            self._report(self._calls.pop())
        return result


@define
class Replicas:
    """Watches the servers of one data centre."""

    now: Callable[[], float]
    registry_type: Callable[[], BaseRegistry] = Registry
    jumps: list[tuple[float, float]] = field(factory=list)
    """When some clock jumped, and how far."""
    failure: Exception | None = None
    """The first violation that was found where no exception may be raised."""
    counts: Counter[str] = field(factory=Counter)
    index: int = 0
    """The index of the last command, which is not that of its entry."""
    last_entry: int = 0
    reference: Reference = field(init=False)
    _sessions: Sessions = field(init=False)
    _machines: dict[str, tuple[StateMachine, int]] = field(factory=dict)
    """The machine of each server, with its last entry."""
    _log: dict[int, tuple[int, bytes, Any]] = field(factory=dict)
    _first: tuple[int, float] | None = None

    def __attrs_post_init__(self) -> None:
        self.reference = Reference(self.registry_type(), self.look)
        self._sessions = Sessions(
            self.reference, window_max=WINDOW_MAX, result_bytes_max=RESULT_BYTES_MAX
        )

    @property
    def truth(self) -> Any:
        """The registry of the reference."""
        return self.reference.state

    @property
    def positions(self) -> Mapping[str, int]:
        """The last entry that each server has applied."""
        return {name: entry for name, (_, entry) in self._machines.items()}

    def look(self, call: quorum.Call) -> None:
        """Note a command that the reference has just applied."""
        self.index = call.at.index

    def applied(
        self, name: str, machine: StateMachine, entries: Entries, results: Sequence[Any]
    ) -> None:
        """Check the entries that a server has applied."""
        self._machines[name] = machine, entries.last
        rows = zip(entries.stamps, entries.payloads, results, strict=True)
        for index, (stamp, payload, result) in enumerate(rows, entries.first):
            if index > self.last_entry:
                self._check_stamp(index, stamp)
                self._log[index] = stamp, payload, self._apply(entries.slice(index, index + 1))
            known = self._log[index]
            if known[:2] != (stamp, payload):
                raise Violation("Replica", f"{name} applied another command at {index}")
            if known[2] != result:
                raise Violation("Replica", f"{name} answered {result}, not {known[2]}")
        if entries.last == self.last_entry and entries.last % COMPARED_EVERY == 0:
            self.compare(name)

    def restored(self, name: str, machine: StateMachine, index: int) -> None:
        """Note that a server has restored a snapshot."""
        self._machines[name] = machine, index
        self.counts["snapshots restored"] += 1

    def jumped(self, seconds: float) -> None:
        """Note that the clock of some machine jumped ahead."""
        self.jumps.append((self.now(), seconds))

    def compare(self, name: str) -> None:
        """Compare the whole replica of a server that has all entries with the reference."""
        machine: Any = self._machines[name][0]
        if machine.machine.state != self.truth:
            raise Violation("Replica", f"{name} differs at {self.last_entry}")

    def ahead(self, since: float) -> float:
        """Return the seconds by which clocks have jumped since a time."""
        return sum(seconds for at, seconds in self.jumps if at >= since)

    def _apply(self, entry: Entries) -> Any:
        self.last_entry = entry.first
        if entry.kinds[0] == Kind.VERSION:
            version, before = read_version(entry.payloads[0]), self.reference.active
            switch_version(self._sessions, before, version, entry.first, entry.stamps[0])
        if entry.kinds[0] != Kind.COMMAND:
            return None
        return Context().run(self._sessions.apply, entry)[0]

    def _check_stamp(self, index: int, stamp: int) -> None:
        now, before = self.now(), self._log.get(index - 1, (0,))[0]
        if stamp < before:
            raise Violation("Stamp", f"entry {index} has {stamp}, after {before}")
        if self._first is None:
            self._first = stamp, now
        first, then = self._first
        # The first entry was stamped at most a moment before it was applied.
        most = (now - then) * (1 + DRIFT) + APPLY_SECONDS_MAX + self.ahead(0.0)
        if stamp - first > most * 1000:
            raise Violation("Stamp", f"{stamp - first} ms passed in {now - then:.3f} s")
