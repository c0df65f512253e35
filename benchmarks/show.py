"""Options and output shared by all benchmarks, in addition to `quorum._cli.bench_harness.show`."""

from __future__ import annotations

import argparse
import json
import math
import os
import platform
import statistics
import sys
import sysconfig
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from quorum._cli.bench_harness.show import Columns, number, plot_file

RATIO_HEADING = "ratio (95% interval)"
DRIFT_MAX = 1.2
"""The largest ratio between the speeds of two rounds that counts as a steady machine."""
DRIFT_WARNING = "Warning: the machine's speed drifted."
QUICK_WARNING = "Warning: --quick is a smoke test. Its figures are too rough to compare."
LOAD_PER_CORE_MAX = 0.5
"""A machine counts as busy if its load average is higher than this before a benchmark begins."""


def table(rows: Sequence[Mapping[str, Any]], columns: Mapping[str, str]) -> str:
    """Format rows as an aligned Markdown table. `columns` maps each key to its heading."""
    widths = {key: max((len(number(row.get(key))) for row in rows), default=0) for key in columns}
    layout = Columns(columns, widths)
    return "\n".join([layout.head(), *map(layout.line, rows)])


def spread(samples: Iterable[float]) -> str:
    """Format the median and the range of the runs."""
    ordered = sorted(samples)
    middle = number(statistics.median(ordered))
    if len(ordered) == 1:
        return middle
    return f"{middle} ({number(ordered[0])} to {number(ordered[-1])})"


def paired_ratio(ours: Sequence[float], theirs: Sequence[float]) -> dict[str, Any]:
    """Return the `ratios` of paired runs, their geometric mean `ratio`, and its `ratio_cell`."""
    ratios = [our / their for our, their in zip(ours, theirs, strict=True)]
    mean = statistics.geometric_mean(ratios)
    cell = f"{number(mean)} ({interval(ratios)})" if len(ratios) > 1 else number(mean)
    return {"ratios": ratios, "ratio": mean, "ratio_cell": cell}


def interval(ratios: Sequence[float]) -> str:
    """Format the 95% confidence interval of the geometric mean of paired ratios (Student's t)."""
    logs, freedom = list(map(math.log, ratios)), len(ratios) - 1
    t = {1: 12.7, 2: 4.3, 3: 3.18, 4: 2.78}.get(freedom, 1.96 + 3 / freedom)  # within 2 %
    middle, margin = statistics.mean(logs), t * statistics.stdev(logs) / math.sqrt(len(logs))
    return f"{number(math.exp(middle - margin))} to {number(math.exp(middle + margin))}"


def drift_note(rates: Iterable[Sequence[float]]) -> str:
    """Say whether the machine's speed was steady, given each measurement's rate in each round.

    A round's speed is the geometric mean of its rates, in which the noise of single rows cancels
    out. Unlike a separate probe, it reflects the processor, the disk and the scheduler alike.
    """
    rounds = zip(*filter(all, rates), strict=True)  # a rate of 0 has no logarithm
    speeds = list(map(statistics.geometric_mean, rounds))
    if len(speeds) < 2:
        return "There are too few rounds to tell whether the machine's speed was steady."
    drift = max(speeds) / min(speeds)
    note = f"The fastest of {len(speeds)} rounds was {drift:.2f} times as fast as the slowest."
    if drift <= DRIFT_MAX:
        return note
    advice = "Another run may fall outside these intervals. Repeat it when the machine is idle."
    return f"{DRIFT_WARNING} {note} {advice}"


def busy_warning() -> str:
    """Return a warning if other programs keep this machine busy, or else an empty string."""
    cores = os.cpu_count() or 1
    load = os.getloadavg()[0] if hasattr(os, "getloadavg") else 0.0
    if load <= LOAD_PER_CORE_MAX * cores:
        return ""
    return (
        f"Warning: this machine is busy, with a load average of {load:.1f} on {cores} cores. "
        f"The figures will be too low, and may favour either side."
    )


def machine() -> str:
    """Describe this machine in one line."""
    processors = Path("/proc/cpuinfo")
    lines = processors.read_text().splitlines() if processors.exists() else []
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    model = next(models, platform.machine())
    return f"{os.cpu_count()} x {model}, {platform.system()} {platform.release()}, {interpreter()}"


def interpreter() -> str:
    """Describe this Python and its build, which can change our speed by a sixth."""
    options = str(sysconfig.get_config_var("CONFIG_ARGS"))
    build = [platform.python_compiler()]
    if sys.base_prefix == "/usr":  # Debian optimizes its build, but records other options
        build.append("the distribution's build")
    else:
        build.append("with PGO" if "--enable-optimizations" in options else "no PGO recorded")
    if "--disable-gil" in options:
        build.append("free-threaded")
    return f"{platform.python_implementation()} {platform.python_version()} ({', '.join(build)})"


def parser_for(doc: str | None, *, plot: bool = False) -> argparse.ArgumentParser:
    """Return a parser with the options that all benchmarks share."""
    summary, _, rest = (doc or "").partition("\n\n")
    parser = argparse.ArgumentParser(
        description=summary, epilog=rest, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="a short smoke test")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    if plot:
        parser.add_argument("--plot", type=plot_file, metavar="FILE", help="chart (.svg or .png)")
    return parser


def finish(
    name: str,
    rows: Sequence[Mapping[str, Any]],
    columns: Mapping[str, str] | None,
    options: argparse.Namespace,
    *,
    note: str = "",
    heading: str = "",
    plot: Callable[[Path, Sequence[Mapping[str, Any]]], None] | None = None,
) -> None:
    """Print what was measured, and draw it if a file was asked for.

    `columns` is None if the rows were printed as they came. Empty columns, such as those of a peer
    that is not installed, are left out.
    """
    if options.json:
        print(
            json.dumps({"benchmark": name, "machine": machine(), "rows": list(rows), "note": note})
        )
    else:
        if heading:
            print(f"{heading}\n")
        if columns is not None:
            used = {key for row in rows for key, value in row.items() if value is not None}
            print(table(rows, {key: text for key, text in columns.items() if key in used}))
        if note:
            print(f"\n{note}")
    if options.quick:
        print(QUICK_WARNING, file=sys.stderr)
    if plot is not None and options.plot is not None:
        plot(options.plot, rows)
        print(f"drawn: {options.plot}", file=sys.stderr)
