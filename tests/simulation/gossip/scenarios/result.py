"""The results of a scenario: a table, and bounds that decide whether it passed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, TypeAlias, TypeVar

from attrs import define, field, frozen

Mapper: TypeAlias = Callable[[Callable[[Any], Any], Iterable[Any]], Iterable[Any]]
"""A function like ``map`` that performs a scenario's independent runs, possibly in parallel."""

Cell = TypeVar("Cell", bound=tuple[Any, ...])
Found = TypeVar("Found")


def run_cells(
    measure: Callable[[Any], Found], cells: Iterable[Cell], seeds: range, mapper: Mapper
) -> Iterator[tuple[Cell, list[Found]]]:
    """Run every seed of every cell; give what was found, cell by cell.

    `measure` takes a cell followed by a seed.
    """
    cells = list(cells)
    found = iter(mapper(measure, [(*cell, seed) for cell in cells for seed in seeds]))
    for cell in cells:
        yield cell, list(islice(found, len(seeds)))


@frozen
class Gate:
    """A bound that a figure has to keep."""

    name: str
    value: float
    low: float
    high: float

    @property
    def ok(self) -> bool:
        """True if the figure is within its bounds."""
        return self.low <= self.value <= self.high


@define
class Result:
    """A table, its bounds, and the violations that occurred."""

    scenario: str
    about: str
    """A description of the scenario and the source of the published figures."""
    rows: list[dict[str, Any]] = field(factory=list)
    gates: list[Gate] = field(factory=list)
    violations: list[str] = field(factory=list)

    @property
    def ok(self) -> bool:
        """True if all bounds hold and there was no violation."""
        return not self.violations and all(gate.ok for gate in self.gates)

    def as_dict(self) -> dict[str, Any]:
        """Return the results for JSON output."""
        return {
            "scenario": self.scenario,
            "rows": self.rows,
            "gates": [
                {"name": g.name, "value": g.value, "bound": [g.low, g.high], "ok": g.ok}
                for g in self.gates
            ],
            "violations": self.violations,
        }

    def as_text(self) -> str:
        """Format the report as text."""
        lines = [f"{self.scenario}: {self.about}", *_table(self.rows)]
        for gate in self.gates:
            verdict = "ok  " if gate.ok else "FAIL"
            bound = f"{gate.low:g} to {gate.high:g}"
            lines.append(f"{verdict} {gate.name}: {gate.value:.4g} (bound: {bound})")
        lines.append(f"violations: {len(self.violations) or 'none'}")
        lines.extend(f"  {violation}" for violation in self.violations)
        return "\n".join(lines)


def _table(rows: list[dict[str, Any]]) -> list[str]:
    """Columns as wide as their widest cell, numbers to the right."""
    if not rows:
        return ["(no rows)"]
    cells = [list(rows[0]), *([_cell(value) for value in row.values()] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return [
        "  ".join(cell.rjust(width) for cell, width in zip(line, widths, strict=True))
        for line in cells
    ]


def _cell(value: Any) -> str:
    return f"{value:.4g}" if isinstance(value, float) else str(value)
