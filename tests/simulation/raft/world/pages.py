"""Writes a traced run to disk as text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.simulation.raft.world.report import Report
from tests.simulation.raft.world.trace import Fate, Flight, Note, Record, Step


def write(directory: Path, report: Report) -> None:
    """Write the trace of one seed as `seed-N.txt`."""
    (seed,) = report.digests
    name = directory / f"seed-{seed}"
    lines = "".join(f"{line}\n" for line in text(report.timeline))
    name.with_suffix(".txt").write_text(lines, "utf-8")


def text(records: Iterable[Record]) -> Iterator[str]:
    """Yield one line per record; `<` marks events and `>` marks effects."""
    for record in records:
        where = f"{record.time:10.4f}  {record.node:<3}"
        match record:
            case Step(role=role, term=term, commit=commit):
                head = f"{where} {role.value:<9} t{term:<3} c{commit:<4} "
                for event in record.events or ("deadline",):
                    yield f"{head} < {event}"
                    head = " " * len(head)
                for effect in record.effects:
                    yield f"{head}   > {effect}"
            case Flight(fate=Fate.LOST):
                yield f"{where} x lost on its way to {record.to}: {record.text}"
            case Note(until=until):
                yield f"{where} {record.text}" + ("" if until is None else f" until {until:.4f}")
