"""Copy the figures of benchmarks/results.md to the README, the performance page and their chart.

Run this after `python -m benchmarks report`; it measures nothing itself. It replaces the text
between `<!-- figures: NAME -->` and `<!-- end -->`. A test checks that all three are up to date.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from benchmarks import picture, report
from benchmarks.load import watch_cost
from benchmarks.network.workloads import round_trip_ms
from benchmarks.registry import providers
from benchmarks.report import Recorded
from benchmarks.show import DRIFT_WARNING, RATIO_HEADING, parser_for
from quorum._cli.bench_harness.cluster import Failed

ROOT: Final = report.PAGE.parents[1]
PAGES: Final = (ROOT / "README.md", ROOT / "docs" / "explanations" / "performance.md")
PICTURE: Final = ROOT / "docs" / "pictures" / "speed.svg"
EXCERPT: Final = re.compile(r"<!-- figures: (?P<name>\w+) -->\n.*?<!-- end -->", re.DOTALL)
HEAD: Final = (
    "| Operation | Callers | quorumkit, per second | Peer | Per second | Ratio (95% interval) |",
    "|---|--:|--:|---|--:|--:|",
)
SUMMARY_HEAD: Final = ("| | quorumkit | Peer | Ratio |", "|---|--:|--:|--:|")
SUMMARY_TABLES: Final = ("calls", "network", "watch_cost", "providers", "consul", "sqlite")
NETWORK_HEAD: Final = (
    "| Operation | Round trip | Limit | quorumkit (p99) | etcd (p99) | Ratio (95% interval) |",
    "|---|--:|--:|--:|--:|--:|",
)
FIRST_WRITE: Final = "first write", "near", "leader"
MAIN_LATENCIES: Final = {
    ("write", "leader", "local"): "write at the leader",
    ("write", "near", "local"): "write at a follower",
    ("read", "near", "local"): "read at a follower",
    ("watch", "near", "local"): "watch at a follower",
    FIRST_WRITE: "connect and write",
}
"""The labels of the rows in the chart, by call, machine and route."""
ALL_LATENCIES: Final = MAIN_LATENCIES | {
    ("write", "leader", "embedded"): "write at the leader, embedded",
    ("write", "near", "embedded"): "write at a follower, embedded",
    ("write", "near", "leader"): "write, remote client",
    ("write", "far", "local"): "write at the far follower",
    ("read", "leader", "local"): "read at the leader",
    ("read", "near", "leader"): "read, remote client",
    ("stale read", "near", "local"): "stale read at a follower",
}
Labels = Mapping[tuple[str, str, str], str]
Tables = Mapping[str, Recorded]


def main(argv: list[str] | None = None) -> None:
    """Write the pages and the picture."""
    options = parser_for(__doc__).parse_args(argv)
    files = render(report.PAGE.read_text())
    for path, text in files.items():
        path.write_text(text)
    names = [str(path.relative_to(ROOT)) for path in files]
    written = {"benchmark": "publish", "written": names}
    print(json.dumps(written) if options.json else f"written: {', '.join(names)}")


def render(results: str) -> dict[Path, str]:
    """Return the contents that each file should have, given the page of results."""
    tables = {table["name"]: Recorded(table[0]) for table in report.TABLE.finditer(results)}
    excerpts = {
        "summary": summary,
        "calls": all_calls,
        "latencies": all_latencies,
    }

    def replace(found: re.Match[str]) -> str:
        lines = map(report.wrapped, excerpts[found["name"]](tables))
        return "\n".join([f"<!-- figures: {found['name']} -->", *lines, "<!-- end -->"])

    try:
        files = {page: EXCERPT.sub(replace, page.read_text()) for page in PAGES}
        return files | {PICTURE: picture.draw([network_chart(tables), loopback_chart(tables)])}
    except KeyError as error:
        raise Failed(f"the results lack {error}: measure again with all peers installed") from None


def summary(tables: Tables) -> Iterator[str]:
    """Yield the README's table. It compares us only with equally durable peers."""
    many = tables["calls"].row("do through connect", "256")
    busy = tables["calls"].row("do, busy application", "1")
    follower = tables["network"].row("regions", "write", "near", "local")
    first = tables["network"].row("regions", *FIRST_WRITE)
    watch = tables["watch_cost"].row(watch_cost.CPU)
    registration = tables["consul"].row("catalog-register")
    sqlite = tables["sqlite"].row("writes, threads", "1")
    dqlite = tables["sqlite"].row("writes, dqlite", "1")
    away = f"{round_trip(follower)} ms from the leader"
    beside = "1 caller beside a busy web worker"
    yield from SUMMARY_HEAD
    yield compare("writes per second, 256 callers", many, "quorum, per second", "per second")
    yield compare(f"writes per second, {beside}", busy, "quorum, per second", "per second")
    yield compare(f"ms for a write at a follower, {away}", follower, "quorum", "etcd")
    yield compare(f"ms to connect and write, {away}", first, "quorum", "etcd")
    yield compare("µs of the servers' CPU for each change of a watch", watch, "quorum", "etcd")
    yield heartbeats(tables["providers"])
    yield compare("registrations per second", registration, "ours", "peer", peer="Consul")
    commits = dqlite | {"ours": sqlite["per second"]}
    yield compare("SQLite commits per second", commits, "ours", "per second", peer="dqlite")
    yield ""
    yield origin(*(tables[name] for name in SUMMARY_TABLES))


def compare(label: str, row: report.Row, ours: str, theirs: str, *, peer: str = "etcd") -> str:
    """Return a line of the README's table. `ours` and `theirs` name two cells of the row."""
    cells = label, median(row[ours]), f"{peer}: {median(row[theirs])}", median(row[RATIO_HEADING])
    return f"| {' | '.join(cells)} |"


def heartbeats(table: Recorded) -> str:
    """Return the README's line for heartbeats. Their benchmark has one row for each system."""
    costs = {name: table.row(name)[providers.COLUMNS["servers"]] for name in ("catalog", "etcd")}
    ratio = float(costs["etcd"].replace(",", "")) / float(costs["catalog"].replace(",", ""))
    row = costs | {RATIO_HEADING: f"{ratio:.2f}"}
    label = "µs of the servers' CPU per second for a provider's heartbeats"
    return compare(label, row, "catalog", "etcd")


def all_calls(tables: Tables) -> Iterator[str]:
    """Yield the performance page's loopback table."""
    yield from HEAD
    yield from map(call_line, tables["calls"].rows)
    yield ""
    yield origin(tables["calls"])


def all_latencies(tables: Tables) -> Iterator[str]:
    """Yield the performance page's network figures."""
    yield from NETWORK_HEAD
    for label, row in labelled(tables, ALL_LATENCIES):
        times = (f"{row[name]} ({row.get(f'{name} p99', 'n/a')})" for name in ("quorum", "etcd"))
        cells = label, str(round_trip(row)), row["limit"], *times, row[RATIO_HEADING]
        yield f"| {' | '.join(cells)} |"
    first = tables["network"].row("regions", *FIRST_WRITE)
    yield ""
    yield (
        f"A new client's first call takes {first['quorum']} ms, and etcd's takes "
        f"{first['etcd']} ms. {origin(tables['network'])}"
    )


def labelled(tables: Tables, labels: Labels) -> Iterator[tuple[str, report.Row]]:
    """Yield each row of the network benchmark that has a label, after its label."""
    for row in tables["network"].rows:
        if label := labels.get((row["call"], row["machine"], row["route"])):
            yield label, row


def round_trip(row: report.Row) -> int:
    """Return the milliseconds between the leader and the follower that matters in this row."""
    return round_trip_ms(row["network"], "leader", "far" if row["machine"] == "far" else "near")


def network_chart(tables: Tables) -> picture.Section:
    panels: dict[str, dict[str, picture.Bars]] = defaultdict(dict)
    for label, row in labelled(tables, MAIN_LATENCIES):
        title = f"{row['network'].capitalize()}: {round_trip(row)} ms round trip"
        panels[title][label] = picture.Bars(row["quorum"], row["etcd"], row["limit"])
    unit = "median latency in ms; shorter is better; the line marks the physical limit"
    return picture.Section("On a network", unit, panels)


def loopback_chart(tables: Tables) -> picture.Section:
    titles = {"1": "One caller", "256": "256 callers at once"}
    panels: dict[str, dict[str, picture.Bars]] = defaultdict(dict)
    for row in tables["calls"].rows:
        if row["peer"] == "etcd" and row["callers"] in titles:
            bars = picture.Bars(median(row["quorum, per second"]), median(row["per second"]))
            panels[titles[row["callers"]]][row["call"]] = bars
    return picture.Section("On loopback", "calls per second; longer is better", panels)


def origin(*tables: Recorded) -> str:
    """Name the releases that were measured, and pass on a drift warning."""
    text = f"Measured with release {' and '.join(sorted({table.release for table in tables}))}."
    if any(DRIFT_WARNING in table.text for table in tables):
        text += " The machine's speed drifted, so another run may fall outside the intervals."
    return text


def call_line(row: report.Row) -> str:
    """Return a line of the loopback table."""
    ours = median(row["quorum, per second"])
    theirs = median(row["per second"])
    cells = row["call"], row["callers"], ours, row["peer"], theirs, row[RATIO_HEADING]
    return f"| {' | '.join(cells)} |"


def median(cell: str) -> str:
    """Return `2` for the cell `2 (1 to 3)`."""
    return cell.partition(" (")[0]
