"""The invariants of published records, checked after each step of each member.

``RecordState``   a copy equals the state that its owner had at this version.
``RecordOrder``   a process never goes back to an older version, not even after the owner's failure.
                  With ``RecordState`` this means that deleted records never reappear.
``RecordOwner``   there are copies only of the processes that are alive in the member list.
``RecordEvents``  the events that a user has received add up to the copies.
``RecordMemory``  all tables are bounded by the number of members.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from attrs import define, field

from rumor._core.effects import Effect, RecordChanged
from rumor._core.events import Event, LeaveRequested, PublishRequested
from rumor._core.record_set import WINDOW, RecordSet
from rumor._core.records import FLOORS_MAX
from rumor._core.state import State, is_live
from tests.simulation.gossip.invariants import Violation

Process: TypeAlias = tuple[str, int]
"""The name and the run ID."""


@define
class Observed:
    """The model of one process."""

    history: list[dict[str, bytes]] = field(factory=lambda: [{}])
    """Its own records at each version."""
    has_left: bool = False
    versions: dict[Process, int] = field(factory=dict)
    reported: dict[str, dict[str, bytes]] = field(factory=dict)
    """The records by owner, according to its events."""


@define
class RecordInvariants:
    """Compares the copies of all members with what the owners were asked to publish."""

    members: int
    processes: dict[Process, Observed] = field(factory=dict)

    def of(self, state: State) -> Observed:
        """Return the model of the process with this state."""
        return self.processes.setdefault((state.me, state.members.myself.run_id), Observed())

    def stepped(self, state: State, events: Iterable[Event], effects: Iterable[Effect]) -> None:
        """Check a member after a step."""
        seen = self.of(state)
        for event in events:
            seen.has_left |= isinstance(event, LeaveRequested)
            if isinstance(event, PublishRequested) and not seen.has_left:
                after = _changed(seen.history[-1], event.key, event.value)
                if after != seen.history[-1]:
                    seen.history.append(after)
        for effect in effects:
            if isinstance(effect, RecordChanged):
                before = seen.reported.pop(effect.owner, {})
                if after := _changed(before, effect.key, effect.value):
                    seen.reported[effect.owner] = after
        held = {name: self._check(state, seen, copy) for name, copy in state.records.sets.items()}
        if seen.reported != {name: values for name, values in held.items() if values}:
            raise Violation("RecordEvents", f"the events of {state.me} differ from its copies")
        self._check_memory(state)

    def _check(self, state: State, seen: Observed, copy: RecordSet) -> dict[str, bytes]:
        owner, version = (copy.name, copy.run_id), copy.version
        values = {key: value for key, (_, value) in copy.entries.items()}
        history = self.processes[owner].history
        if not is_live(state, copy.name) or state.members.view[copy.name].run_id != copy.run_id:
            broken = "RecordOwner"
        elif version >= len(history) or values != history[version]:
            broken = "RecordState"
        elif 0 < version < seen.versions.get(owner, 0):
            broken = "RecordOrder"
        elif len(copy.early) > WINDOW:
            broken = "RecordMemory"
        else:
            seen.versions[owner] = version or seen.versions.get(owner, 0)
            return values
        raise Violation(broken, f"{state.me} has {sorted(values)} of {copy.name} at {version}")

    def _check_memory(self, state: State) -> None:
        records = state.records
        sizes = (
            len(records.missing),
            len(records.version_announcements),
            len(records.outbox) / WINDOW,
        )
        if max(sizes) > self.members or any(
            name not in state.members or len(floors) > FLOORS_MAX
            for name, floors in records.version_floors.items()
        ):
            raise Violation(
                "RecordMemory", f"{state.me} keeps {sizes} and {records.version_floors}"
            )


def _changed(values: dict[str, bytes], key: str, value: bytes | None) -> dict[str, bytes]:
    return {name: data for name, data in {**values, key: value}.items() if data is not None}
