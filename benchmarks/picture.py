"""Draw a chart of benchmarks/results.md for the README and the performance page.

Run this after `python -m benchmarks report`; it measures nothing itself. The output is
deterministic, so a test can check that the chart is up to date.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks import report
from benchmarks.show import parser_for

PICTURE: Final = report.PAGE.parent.parent / "docs" / "pictures" / "speed.svg"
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

Row = dict[str, str]


def compared_calls(page: str) -> list[Row]:
    """Return the recorded rows of `do` and `read` that have a peer, as cells by their headings."""
    table = next(table[0] for table in report.TABLE.finditer(page) if table["name"] == "calls")
    lines = [line.strip("|").split("|") for line in table.splitlines() if line.startswith("|")]
    headings, _rule, *cells = [[cell.strip() for cell in line] for line in lines]
    rows = [dict(zip(headings, line, strict=True)) for line in cells]
    return [row for row in rows if row["peer"] and row["call"].startswith(("do ", "read "))]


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


def draw(page: str) -> str:
    """Return the picture of a page of results, as SVG."""
    rows = compared_calls(page)
    calls = list(dict.fromkeys(row["call"] for row in rows))
    height = HEAD_HEIGHT + ROW_HEIGHT * len(calls)
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        "<!-- Written by `python -m benchmarks picture`. -->",
        "<title>Calls per second of quorum and its peers</title>",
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


def main(argv: list[str] | None = None) -> None:
    """Write the picture."""
    parser = parser_for(__doc__)
    parser.add_argument("--output", type=Path, default=PICTURE, help="default: in docs/pictures")
    options = parser.parse_args(argv)
    options.output.write_text(draw(report.PAGE.read_text()))
    written = {"benchmark": "picture", "written": str(options.output)}
    print(json.dumps(written) if options.json else f"written: {options.output}")


if __name__ == "__main__":
    main()
