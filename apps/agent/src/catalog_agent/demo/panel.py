"""The live panel with servers, consumer, timeline and progress."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.panel import Panel as Box
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from catalog_agent.demo.display import Display, Lines
from catalog_agent.demo.scene import Moment, Scene

ROLE_STYLES = {
    "leader": "bold green",
    "follower": "cyan",
    "candidate": "yellow",
    "killed": "bold red",
    "starting": "dim",
}
KIND_STYLES = {"info": "", "kill": "red", "good": "green", "bad": "bold red"}
KIND_MARKS = {"info": "·", "kill": "✗", "good": "✓", "bad": "!"}
WIDTH_MAX = 110
MARGIN = 14
"""Columns of a line of the timeline that are not its text: frame, time and mark."""
OTHER_LINES = 8
"""Lines of the panel that are neither servers, writers, links nor timeline."""
TIMELINE_LINES_MIN = 4


def choose(*, quiet: bool) -> Display:
    """Return the display that fits standard output."""
    if quiet:
        return Display()
    paintable = sys.stdout.isatty() and os.environ.get("TERM", "dumb") not in ("dumb", "unknown")
    return Panel() if paintable else Lines()


class Panel(Display):
    """Paints the scene in place; the last painting stays on the screen."""

    def __init__(self, console: Console | None = None) -> None:
        self._console = console or Console(highlight=False)
        self._live = Live(console=self._console, auto_refresh=False)

    def open(self) -> AbstractContextManager[object]:
        """Take the terminal."""
        return self._live

    def paint(self, scene: Scene) -> None:
        """Draw the current state."""
        self._live.update(self.render(scene), refresh=True)

    def render(self, scene: Scene) -> RenderableType:
        """Return the panel."""
        return Box(
            Group(
                _progress(scene),
                _servers(scene),
                _workload_table(scene),
                Text(),
                self._timeline(scene),
            ),
            title="catalog demo",
            subtitle=f"{scene.elapsed:.1f} s",
            width=min(self._console.width, WIDTH_MAX),
            border_style="dim",
        )

    def _timeline(self, scene: Scene) -> Table:
        above = OTHER_LINES + len(scene.servers) + len(scene.ledgers) + (scene.links is not None)
        lines_max = max(self._console.height - above, TIMELINE_LINES_MIN)
        width = min(self._console.width, WIDTH_MAX) - MARGIN
        lines = Table.grid(padding=(0, 1))
        lines.add_column(justify="right", style="dim", no_wrap=True)
        lines.add_column(no_wrap=True)
        lines.add_column(overflow="fold")
        for moment in self._newest_events(scene.timeline, lines_max, width):
            style = KIND_STYLES[moment.kind]
            lines.add_row(
                f"{moment.at:.1f}",
                Text(KIND_MARKS[moment.kind], style=style),
                Text(moment.text, style=style),
            )
        return lines

    def _newest_events(
        self, timeline: Sequence[Moment], lines_max: int, width: int
    ) -> Sequence[Moment]:
        """Return as many of the newest moments as fit into `lines_max` lines of `width` columns."""
        for count, moment in enumerate(reversed(timeline)):
            lines_max -= len(Text(moment.text).wrap(self._console, width))
            if lines_max < 0:
                return timeline[len(timeline) - count :]
        return timeline


def _progress(scene: Scene) -> RenderableType:
    line = Table.grid(padding=(0, 2), expand=True)
    line.add_column(ratio=1)
    line.add_column(no_wrap=True)
    bar = ProgressBar(total=len(scene.phases), completed=scene.phase)
    what = scene.phases[scene.phase] if scene.phase < len(scene.phases) else "done"
    line.add_row(bar, Text(what, style="bold"))
    return line


def _servers(scene: Scene) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 3, 0, 0), header_style="dim")
    for name in ("server", "address", "role"):
        table.add_column(name, no_wrap=True)
    for name in ("term", "committed", "applied"):
        table.add_column(name, justify="right", no_wrap=True)
    for state in scene.servers.values():
        role = Text(state.role, style=ROLE_STYLES.get(state.role, ""))
        numbers = (state.term, state.commit, state.applied)
        table.add_row(state.name, state.address, role, *(f"{number:,}" for number in numbers))
    return table


def _workload_table(scene: Scene) -> Table:
    lines = Table.grid(padding=(0, 2))
    lines.add_column(style="dim", no_wrap=True)
    lines.add_column(overflow="fold")
    consumer = scene.consumer
    found = Text("  ".join(sorted(consumer.providers)) or "no provider", style="cyan")
    lines.add_row("consumer", found)
    errors = sum(consumer.errors.values())
    lines.add_row(
        "",
        f"{consumer.rate:.0f} calls/s, {consumer.calls:,} answered, "
        f"{errors} repeated, {consumer.failed} failed",
    )
    for name, ledger in scene.ledgers.items():
        lines.add_row(
            name,
            f"{ledger.rate(scene.began + scene.elapsed):.0f} writes/s, "
            f"{len(ledger.acknowledged):,} acknowledged, {ledger.retries} tried again",
        )
    if scene.links is not None:
        lines.add_row("links", scene.links)
    return lines
