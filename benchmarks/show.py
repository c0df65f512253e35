"""The output of benchmarks: progress, tables, plots and JSON."""

from __future__ import annotations

import argparse
import json
import os
import platform
import statistics
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from attrs import define, field


@define
class Progress:
    """A progress bar on a terminal, and elsewhere a line for each step."""

    total: int
    done: int = 0
    stream: Any = field(factory=lambda: sys.stderr)

    def step(self, what: str) -> None:
        """Say what is being measured now."""
        if self.stream.isatty():
            width = 24
            full = width * self.done // max(1, self.total)
            bar = "█" * full + "░" * (width - full)
            self.stream.write(f"\r\x1b[K{bar} {self.done}/{self.total} {what}")
        else:
            self.stream.write(f"{self.done + 1}/{self.total} {what}\n")
        self.stream.flush()
        self.done += 1

    def close(self) -> None:
        """Clear the line."""
        if self.stream.isatty():
            self.stream.write("\r\x1b[K")
            self.stream.flush()


def table(rows: Sequence[Mapping[str, Any]], columns: Mapping[str, str]) -> str:
    """Format rows as an aligned Markdown table. `columns` maps each key to its heading."""
    cells = [list(columns.values())]
    cells += [[number(row.get(key)) for key in columns] for row in rows]
    widths = [max(len(line[at]) for line in cells) for at in range(len(columns))]
    lines = [
        "| "
        + " | ".join(cell.rjust(width) for cell, width in zip(line, widths, strict=True))
        + " |"
        for line in cells
    ]
    rule = "|" + "|".join("-" * (width + 1) + ":" for width in widths) + "|"
    return "\n".join([lines[0], rule, *lines[1:]])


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


def spread(samples: Iterable[float]) -> str:
    """Format the median and the range of the runs."""
    ordered = sorted(samples)
    middle = number(statistics.median(ordered))
    if len(ordered) == 1:
        return middle
    return f"{middle} ({number(ordered[0])} to {number(ordered[-1])})"


def machine() -> str:
    """Describe this machine in one line."""
    processors = Path("/proc/cpuinfo")
    lines = processors.read_text().splitlines() if processors.exists() else []
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    model = next(models, platform.machine())
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"{os.cpu_count()} x {model}, {platform.system()} {platform.release()}, {python}"


def parser_for(doc: str | None, *, plot: bool = False) -> argparse.ArgumentParser:
    """Return a parser with the options that all benchmarks share."""
    summary, _, rest = (doc or "").partition("\n\n")
    parser = argparse.ArgumentParser(
        description=summary, epilog=rest, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a short smoke test")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of a table")
    if plot:
        parser.add_argument("--plot", type=plot_file, metavar="FILE", help="draw it (.svg or .png)")
    return parser


def plot_file(text: str) -> Path:
    """Check before the run that the plot can be drawn afterwards."""
    if find_spec("matplotlib") is None:
        raise argparse.ArgumentTypeError("plots need matplotlib: pip install matplotlib")
    if not Path(text).parent.is_dir():
        raise argparse.ArgumentTypeError(f"the folder of {text} does not exist")
    return Path(text)


def numbers(text: str) -> list[int]:
    """Read `1,16,256`."""
    return [int(each) for each in text.split(",")]


def finish(
    name: str,
    rows: Sequence[Mapping[str, Any]],
    columns: Mapping[str, str],
    options: argparse.Namespace,
    *,
    note: str = "",
    plot: Callable[[Path, Sequence[Mapping[str, Any]]], None] | None = None,
) -> None:
    """Print what was measured, and draw it if a file was asked for."""
    if options.json:
        print(json.dumps({"benchmark": name, "machine": machine(), "rows": list(rows)}))
    else:
        print(table(rows, columns))
        if note:
            print(f"\n{note}")
    if plot is not None and options.plot is not None:
        plot(options.plot, rows)
        print(f"drawn: {options.plot}", file=sys.stderr)


def bars(
    path: Path,
    groups: Mapping[str, Mapping[str, float]],
    *,
    title: str,
    axis: str,
    logarithmic: bool = False,
) -> None:
    """Draw a bar for each series in each group: `{group: {series: value}}`."""
    try:
        from matplotlib import rc_context  # noqa: PLC0415 - only where a plot is asked for
        from matplotlib.figure import Figure  # noqa: PLC0415
    except ImportError:
        raise SystemExit("plots need matplotlib: pip install matplotlib") from None
    names = list(dict.fromkeys(name for values in groups.values() for name in values))
    figure = Figure(figsize=(7.5, 3.6), layout="constrained")
    axes = figure.subplots()
    width = 0.8 / max(1, len(names))
    for place, name in enumerate(names):
        xs = [at + (place - (len(names) - 1) / 2) * width for at in range(len(groups))]
        ys = [values.get(name, 0.0) for values in groups.values()]
        drawn = axes.bar(
            xs, ys, width=width * 0.92, label=name, color=COLOURS[place % len(COLOURS)]
        )
        axes.bar_label(drawn, labels=[number(y) for y in ys], fontsize=7, padding=2)
    axes.set_xticks(range(len(groups)), list(groups))
    axes.set_title(title, loc="left", fontsize=11)
    axes.set_ylabel(axis)
    if logarithmic:
        axes.set_yscale("log")
    axes.margins(y=0.15)
    axes.spines[["top", "right"]].set_visible(False)
    if len(names) > 1:
        axes.legend(frameon=False)
    with rc_context({"svg.fonttype": "none"}):  # letters, not their outlines
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


COLOURS = ("#2a6f97", "#e07a3f", "#7a9e7e", "#b5838d", "#6d6875")
