"""Benchmark output: progress, tables and plots."""

from __future__ import annotations

import sys
from argparse import ArgumentTypeError
from collections.abc import Mapping
from importlib.util import find_spec
from math import ceil
from pathlib import Path
from typing import Any, Final

from attrs import define, frozen

BAR_WIDTH: Final = 24
COLOURS: Final = ("#2a6f97", "#e07a3f", "#7a9e7e", "#b5838d", "#6d6875")
PLOT_FORMATS: Final = (".svg", ".png", ".pdf")


@define
class Progress:
    """A progress bar on a terminal. Elsewhere it prints a line for each step, unless `quiet`."""

    total: int
    quiet: bool = False
    done: int = 0

    def step(self, label: str) -> None:
        """Show what is being measured now."""
        if sys.stderr.isatty():
            full = BAR_WIDTH * self.done // max(1, self.total)
            bar = "█" * full + "░" * (BAR_WIDTH - full)
            sys.stderr.write(f"\r\x1b[K{bar} {self.done}/{self.total} {label:.45}")
        elif not self.quiet:
            sys.stderr.write(f"{self.done + 1}/{self.total} {label}\n")
        sys.stderr.flush()
        self.done += 1

    def print(self, line: str) -> None:
        """Print a result immediately, in place of the progress bar."""
        self.close()
        sys.stdout.write(line + "\n")
        sys.stdout.flush()

    def close(self) -> None:
        """Clear the line."""
        if sys.stderr.isatty():
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()


@frozen
class Columns:
    """The layout of a Markdown table, whose rows can be printed as they come."""

    headings: Mapping[str, str]
    """The heading for each key of a row."""
    widths: Mapping[str, int]
    """The widths of the columns whose cells are longer than their headings."""

    def head(self) -> str:
        """Return the two lines above the rows."""
        rule = "|".join("-" * (self._width(key) + 1) + ":" for key in self.headings)
        return f"{self.line(self.headings)}\n|{rule}|"

    def line(self, row: Mapping[str, Any]) -> str:
        """Return the line of a row."""
        cells = (number(row.get(key)).rjust(self._width(key)) for key in self.headings)
        return f"| {' | '.join(cells)} |"

    def _width(self, key: str) -> int:
        return max(len(self.headings[key]), self.widths.get(key, 0))


def number(value: object) -> str:
    """Format a number with a suitable precision."""
    match value:
        case None:
            return ""
        case bool() | str():
            return str(value)
        case int():
            return f"{value:,}"
        case float():
            size = abs(value)
            return f"{value:,.0f}" if size >= 100 else f"{value:.{1 if size >= 10 else 2}f}"
        case _:
            return str(value)


def callers_text(count: int) -> str:
    """Return `1 caller` or `16 callers`."""
    return "1 caller" if count == 1 else f"{count:,} callers"


def duration_text(seconds: float) -> str:
    """Return an estimate, rounded up."""
    return f"{5 * ceil(seconds / 5)} seconds" if seconds <= 180 else f"{ceil(seconds / 60)} minutes"


def numbers(text: str) -> list[int]:
    """Read an option such as `1,16,256`."""
    parts = [part.strip() for part in text.split(",")]
    if not all(part.isdecimal() and int(part) for part in parts):
        raise ArgumentTypeError(f"{text!r} must be numbers above 0, such as 1,16,256")
    return [int(part) for part in parts]


def plot_file(text: str) -> Path:
    """Read the option `--plot`, and check before the run that the plot can be drawn after it."""
    path = Path(text)
    if find_spec("matplotlib") is None:
        raise ArgumentTypeError("matplotlib is not installed: pip install 'quorumkit[plot]'")
    if path.suffix.lower() not in PLOT_FORMATS:
        raise ArgumentTypeError(f"{text} must end with one of {', '.join(PLOT_FORMATS)}")
    if not path.parent.is_dir():
        raise ArgumentTypeError(f"the directory of {text} does not exist")
    return path


@frozen
class Bars:
    """A chart with a bar for each series in each group, on a linear axis that begins at 0."""

    groups: Mapping[str, Mapping[str, float]]
    """`{group: {series: value}}`"""
    title: str
    axis: str


def draw_charts(path: Path, *charts: Bars, columns: int = 1) -> None:
    """Draw charts into a file. A series has the same colour in all of them."""
    from matplotlib import rc_context  # noqa: PLC0415 - an extra, which is slow to import
    from matplotlib.figure import Figure  # noqa: PLC0415

    rows = ceil(len(charts) / columns)
    figure = Figure(figsize=(3 + 4.5 * columns, 0.6 + 3 * rows), layout="constrained")
    colours: dict[str, str] = {}
    for place, chart in enumerate(charts, start=1):
        axes = figure.add_subplot(rows, columns, place)
        groups = chart.groups
        names = list(dict.fromkeys(name for values in groups.values() for name in values))
        width = 0.8 / max(1, len(names))
        for order, name in enumerate(names):
            found = {
                at: values[name] for at, values in enumerate(groups.values()) if name in values
            }
            xs = [at + (order - (len(names) - 1) / 2) * width for at in found]
            colour = colours.setdefault(name, COLOURS[len(colours) % len(COLOURS)])
            drawn = axes.bar(xs, list(found.values()), width * 0.92, label=name, color=colour)
            axes.bar_label(drawn, [number(y) for y in found.values()], fontsize=8, padding=2)
        axes.set_xticks(range(len(groups)), list(groups))
        axes.set_title(chart.title, loc="left", fontsize=11, parse_math=False)
        axes.set_ylabel(chart.axis)
        axes.margins(y=0.15)
        axes.spines[["top", "right"]].set_visible(False)
        if len(names) > 1:
            axes.legend(frameon=False)
    with rc_context({"svg.fonttype": "none"}):  # letters, not their outlines
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)
