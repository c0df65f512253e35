"""Draws the chart of the README and the performance page, for `benchmarks.publish`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from benchmarks.report import Row

PANELS: Final = {"1": "One caller", "256": "256 callers at once"}
"""The titles of the panels, by the number of callers. Each panel has its own scale."""

WIDTH: Final = 760
LABELS_WIDTH: Final = 184
PANEL_WIDTH: Final = 285
BAR_WIDTH_MAX: Final = 135
HEAD_HEIGHT: Final = 66
ROW_HEIGHT: Final = 56

STYLE: Final = """<style>
  svg { --paper: #fff; --ink: #1f2328; --ours: #0969da; --peer: #9ea7b3 }
  @media (prefers-color-scheme: dark) {
    svg { --paper: #161b22; --ink: #e6edf3; --ours: #58a6ff; --peer: #6e7681 }
  }
  text { font: 14px system-ui, sans-serif; fill: var(--ink) }
  .title { font-weight: 600; font-size: 16px }
  .paper { fill: var(--paper) } .ours { fill: var(--ours) } .peer { fill: var(--peer) }
</style>"""


def rates(row: Row) -> tuple[int, int]:
    """Return our calls per second and the peer's. A cell reads like `2,799 (2,584 to 3,711)`."""
    cells = row["quorum, per second"], row["per second"]
    ours, theirs = (round(float(cell.split()[0].replace(",", ""))) for cell in cells)
    return ours, theirs


def panel(rows: list[Row], calls: list[str], left: int) -> Iterator[str]:
    """Yield two bars for each row, on a linear scale that begins at 0."""
    highest = max(rate for row in rows for rate in rates(row))
    for row in rows:
        top = HEAD_HEIGHT + ROW_HEIGHT * calls.index(row["call"])
        ours, theirs = rates(row)
        bars = (top, "ours", "quorum", ours), (top + 21, "peer", row["peer"], theirs)
        for y, kind, name, rate in bars:
            width = round(BAR_WIDTH_MAX * rate / highest)
            yield f'<rect x="{left}" y="{y}" width="{width}" height="18" class="{kind}"/>'
            yield f'<text x="{left + width + 6}" y="{y + 14}">{rate:,} {name}</text>'


def draw(recorded: list[Row]) -> str:
    """Return a picture of the recorded calls that are compared with etcd, as SVG."""
    rows = [row for row in recorded if row.get("peer") == "etcd"]
    calls = list(dict.fromkeys(row["call"] for row in rows))
    height = HEAD_HEIGHT + ROW_HEIGHT * len(calls)
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        "<!-- Written by `python -m benchmarks publish`. -->",
        "<title>Calls per second of quorum and etcd</title>",
        STYLE,
        '<rect width="100%" height="100%" rx="8" class="paper"/>',
    ]
    for place, call in enumerate(calls):
        parts.append(f'<text x="16" y="{HEAD_HEIGHT + ROW_HEIGHT * place + 24}">{call}</text>')
    for place, (callers, title) in enumerate(PANELS.items()):
        left = LABELS_WIDTH + PANEL_WIDTH * place
        parts.append(f'<text x="{left}" y="30" class="title">{title}</text>')
        parts.append(f'<text x="{left}" y="50">calls per second; longer is better</text>')
        parts += panel([row for row in rows if row["callers"] == callers], calls, left)
    return "\n".join([*parts, "</svg>\n"])
