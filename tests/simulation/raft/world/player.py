"""Renders a run as an HTML animation with a caption for each step.

The page is one HTML file without any outside resource: `player.html`, with the run in it as JSON.
The run is cut into frames, one for each step of a server and each fault. A message leaves in the
frame in which it was sent, and arrives in the one in which its receiver acts on it.
"""

from __future__ import annotations

import html
import json
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from importlib.resources import files
from string import Template
from typing import Any

from quorum.core.messages import NodeId
from tests.simulation.raft.world.story import describe_fault
from tests.simulation.raft.world.trace import Fate, Flight, Note, Record, Scene

LOST_FRAMES = 3
"""Frames for which a message that is lost at once can be seen."""


class _Page(Template):
    delimiter = "@@"  # a dollar means something in scripts


def page(records: Sequence[Record], *, title: str, subtitle: str = "") -> str:
    """An HTML page that plays all of a traced run, complete in itself."""
    shown = [record for record in records if _is_shown(record)]
    data = {
        "title": title,
        "subtitle": subtitle,
        "nodes": sorted({record.node for record in records if isinstance(record, Scene)}),
        "frames": [_frame(record) for record in shown],
        "flights": list(_flights(records, shown)),
    }
    template = _Page((files("tests.simulation.raft.world") / "player.html").read_text("utf-8"))
    return template.substitute(title=html.escape(title), data=_embedded(data))


def _is_shown(record: Record) -> bool:
    """Return True if the record gets its own frame. A start is shown by its scene."""
    return isinstance(record, Scene) or (isinstance(record, Note) and record.text != "starts")


def _frame(record: Record) -> dict[str, Any]:
    match record:
        case Scene():
            return {
                "time": record.time,
                "node": record.node,
                "role": record.role.value,
                "term": record.term,
                "vote": record.vote,
                "commit": record.commit,
                "durable": record.durable,
                "first": record.first,
                "log": record.log,
                "told": record.told.text,
                "weight": record.told.weight,
            }
        case Note():
            what = record.text.split(":")[0].split(" ")[0]
            return {
                "time": record.time,
                "node": record.node,
                "what": what,
                "until": record.until,
                "cuts": record.cuts,
                "told": describe_fault(
                    record.node, record.text, (record.until or 0.0) - record.time
                ),
                "weight": 2,
            }
        case _:
            raise AssertionError(record)


def _flights(records: Iterable[Record], shown: Sequence[Record]) -> Iterable[dict[str, Any]]:
    """Messages, with the frames between which they are on their way."""
    steps: dict[NodeId, list[tuple[float, int]]] = {}
    for place, record in enumerate(shown):
        if isinstance(record, Scene):
            steps.setdefault(record.node, []).append((record.time, place))
    last, begun = len(shown) - 1, -1
    for record in records:
        if isinstance(record, Flight):
            arrivals = steps.get(record.to, [])
            place = bisect_left(arrivals, (record.arrival, 0))
            end = arrivals[place][1] if place < len(arrivals) else last
            if record.fate is Fate.LOST:
                end = min(begun + LOST_FRAMES, last)
            yield {
                "begin": begun,
                "end": max(end, begun + 1),
                "node": record.node,
                "to": record.to,
                "kind": record.kind,
                "label": record.label,
                "lost": record.fate is Fate.LOST,
            }
        elif _is_shown(record):
            begun += 1


def _embedded(data: object) -> str:
    """Return JSON that is escaped for a script element."""
    dumped = json.dumps(data, separators=(",", ":"))  # pure ASCII
    return dumped.replace("&", "\\u0026").replace("<", "\\u003c").replace(">", "\\u003e")
