"""Draws the chart of the README and the performance page, for `benchmarks.publish`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from attrs import frozen

WIDTH: Final = 780
LABELS_WIDTH: Final = 204
PANEL_WIDTH: Final = 285
BAR_WIDTH_MAX: Final = 160
HEAD_HEIGHT: Final = 66
ROW_HEIGHT: Final = 50

STYLE: Final = """<style>
  svg { --paper: #fff; --ink: #1f2328; --ours: #0969da; --peer: #9ea7b3 }
  @media (prefers-color-scheme: dark) {
    svg { --paper: #161b22; --ink: #e6edf3; --ours: #58a6ff; --peer: #6e7681 }
  }
  text { font: 14px system-ui, sans-serif; fill: var(--ink) }
  .title { font-weight: 600; font-size: 16px }
  .paper { fill: var(--paper) } .ours { fill: var(--ours) } .peer { fill: var(--peer) }
  .limit { fill: var(--ink) }
</style>"""


@frozen
class Bars:
    """The figures of one operation as they are printed, such as `2,799`."""

    ours: str
    etcd: str
    limit: str | None = None


@frozen
class Section:
    """Panels that stand side by side, and share their unit and their row labels."""

    title: str
    unit: str
    panels: Mapping[str, Mapping[str, Bars]]
    """The bars by panel title and row label. Each panel has its own scale."""

    @property
    def labels(self) -> list[str]:
        """The labels of all rows, in order."""
        return list(dict.fromkeys(label for rows in self.panels.values() for label in rows))


def value(figure: str) -> float:
    return float(figure.replace(",", ""))


def draw_panel(rows: Mapping[str, Bars], tops: Mapping[str, int], left: int) -> Iterator[str]:
    """Yield two bars for each row, on a linear scale that begins at 0."""
    scale = BAR_WIDTH_MAX / max(max(value(bars.ours), value(bars.etcd)) for bars in rows.values())
    for label, bars in rows.items():
        top = tops[label]
        pair = (top, "ours", "quorum", bars.ours), (top + 21, "peer", "etcd", bars.etcd)
        for y, kind, name, figure in pair:
            width = max(1, round(scale * value(figure)))
            yield f'<rect x="{left}" y="{y}" width="{width}" height="18" class="{kind}"/>'
            yield f'<text x="{left + width + 6}" y="{y + 14}">{figure} {name}</text>'
        if bars.limit:
            x = left + round(scale * value(bars.limit)) - 1
            yield f'<rect x="{x}" y="{top - 2}" width="1" height="43" class="limit"/>'


def draw_section(section: Section, top: int) -> Iterator[str]:
    tops = {label: top + HEAD_HEIGHT + ROW_HEIGHT * at for at, label in enumerate(section.labels)}
    yield f'<text x="16" y="{top + 30}" class="title">{section.title}</text>'
    yield f'<text x="{LABELS_WIDTH}" y="{top + 50}">{section.unit}</text>'
    for label, y in tops.items():
        yield f'<text x="16" y="{y + 24}">{label}</text>'
    for place, (title, rows) in enumerate(section.panels.items()):
        left = LABELS_WIDTH + PANEL_WIDTH * place
        yield f'<text x="{left}" y="{top + 30}" class="title">{title}</text>'
        yield from draw_panel(rows, tops, left)


def draw(sections: Sequence[Section]) -> str:
    """Return the sections one below the other, as SVG."""
    body: list[str] = []
    height = 0
    for section in sections:
        body += draw_section(section, height)
        height += HEAD_HEIGHT + ROW_HEIGHT * len(section.labels) + 6
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        "<!-- Written by `python -m benchmarks publish`. -->",
        "<title>quorum and etcd: latency on a network, and throughput on loopback</title>",
        STYLE,
        '<rect width="100%" height="100%" rx="8" class="paper"/>',
    ]
    return "\n".join([*head, *body, "</svg>\n"])
