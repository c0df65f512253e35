"""Records a run, as a hash for comparing runs and optionally as a list of records.

The records are in chronological order: a server's events and effects (`Step`), messages (`Flight`)
and faults (`Note`). `pages` writes them as text.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from hashlib import sha256
from typing import Any, TypeAlias

from attrs import define, field, fields, frozen, has

from quorum._core.effects import Effect, Role
from quorum._core.events import Event
from quorum._core.messages import Entries, Index, Members, Message, NodeId, Term
from quorum._core.raft import Statistics


@frozen
class Step:
    """The events and effects of one step. A step without events was caused by a timer."""

    time: float
    node: NodeId
    role: Role
    term: Term
    commit: Index
    events: tuple[str, ...]
    effects: tuple[str, ...]


class Fate(Enum):
    """The delivery status of a message."""

    UNDER_WAY = "under way"
    ARRIVED = "arrived"
    LOST = "lost"


@define
class Flight:
    """One copy of a message; its fate is written here when it is known."""

    time: float
    node: NodeId
    """The sender."""
    to: NodeId
    text: str
    arrival: float
    """When it arrives, or would have."""
    fate: Fate


@frozen
class Note:
    """A fault of one server or, without a name, of the whole cluster."""

    time: float
    node: NodeId
    text: str
    """Its first word says what kind of thing it is."""
    until: float | None = None
    """The end time, if it is known in advance."""
    cuts: tuple[tuple[NodeId, NodeId], ...] | None = None
    """The links that carry nothing from now on; None: as before."""


Record: TypeAlias = Step | Flight | Note


@define
class Trace:
    """The run so far."""

    keep: bool = False
    """If true, records are kept as well as hashed."""
    records: list[Record] = field(factory=list)
    _hash: Any = field(factory=sha256)

    def stepped(
        self,
        now: float,
        label: str,
        statistics: Statistics,
        events: Sequence[Event],
        effects: Sequence[Effect],
    ) -> None:
        """Record the events and effects of a step."""
        self._hash.update(f"{now!r}{label}{events}{effects}".encode())
        if self.keep:
            self.records.append(
                Step(
                    now,
                    label,
                    statistics.role,
                    statistics.term,
                    statistics.commit,
                    tuple(map(brief, events)),
                    tuple(map(brief, effects)),
                )
            )

    def sent(
        self, now: float, sender: NodeId, to: NodeId, message: Message, delay: float | None
    ) -> Flight | None:
        """Record a copy of a message that arrives after this delay, or is lost if that is None.

        Pass the result to `ended` when the message arrives. The hash already covers `Send` effects.
        """
        if not self.keep:
            return None
        fate = Fate.LOST if delay is None else Fate.UNDER_WAY
        arrival = now + (delay or 0.0)
        flight = Flight(now, sender, to, brief(message), arrival, fate)
        self.records.append(flight)
        return flight

    @staticmethod
    def ended(flight: Flight | None, *, arrived: bool) -> None:
        """Record that a message was delivered or dropped."""
        if flight is not None:
            flight.fate = Fate.ARRIVED if arrived else Fate.LOST

    def note(
        self,
        now: float,
        name: NodeId,
        text: str,
        *,
        until: float | None = None,
        cuts: Iterable[tuple[NodeId, NodeId]] | None = None,
    ) -> None:
        """Record a fault of one server or, without a name, of the whole cluster."""
        self._hash.update(f"{now!r}{name}{text}{until!r}".encode())
        if self.keep:
            closed = None if cuts is None else tuple(sorted(cuts))
            self.records.append(Note(now, name, text, until, closed))

    @property
    def digest(self) -> str:
        """Hexadecimal; equal for equal runs, whatever the process or machine."""
        return str(self._hash.hexdigest())


def brief(value: object) -> str:
    """Format a value on one short line, omitting empty fields."""
    match value:
        case Entries():
            return f"[{value.first}..{value.last} terms {_runs(value.terms)}]"
        case Members():
            outgoing = f" from {','.join(value.outgoing)}" if value.outgoing else ""
            learners = f" learn {','.join(value.learners)}" if value.learners else ""
            return f"({','.join(value.voters)}{outgoing}{learners})"
        case tuple():
            return f"({', '.join(map(brief, value))})"
        case Enum():
            return str(value.value)
        case _ if has(kind := type(value)):
            pairs = [(field.name, getattr(value, field.name)) for field in fields(kind)]
            inner = ", ".join(
                f"{name}={brief(item)}" for name, item in pairs if item not in (None, "", False)
            )
            return f"{kind.__name__}({inner})"
        case _:
            return str(value)


def _runs(terms: Sequence[int]) -> str:
    counted = {term: terms.count(term) for term in terms}
    return " ".join(f"{term}x{count}" for term, count in counted.items()) or "-"
