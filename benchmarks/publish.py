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
from benchmarks.network.workloads import round_trip_ms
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
README_CALLS: Final = {
    ("do through connect", "1"): "write",
    ("do through connect", "256"): "write",
    ("do, busy application", "1"): "write alongside a busy web worker",
    ("read through connect", "256"): "linearizable read",
}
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
"""The labels of the rows in the README and the chart, by call, machine and route."""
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
        "main_latencies": main_latencies,
        "latencies": all_latencies,
        "watches": watch_costs,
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
    """Yield the README's loopback figures. They compare us only with equally durable peers."""
    yield from HEAD
    for cells, label in README_CALLS.items():
        yield call_line(label, tables["calls"].row(*cells))
    row = tables["consul"].row("catalog-register")
    yield line("service registration", "64", row["ours"], "Consul", row["peer"], row)
    ours, row = (tables["sqlite"].row(f"writes, {kind}", "1") for kind in ("threads", "dqlite"))
    yield line("SQLite commit", "1", ours["per second"], "dqlite", row["per second"], row)
    crash, (catch_up,) = tables["gossip"].row("killed, failed, all, s"), tables["catch_up"].rows
    used = [table for name, table in tables.items() if name not in ("network", "watch_cost")]
    yield ""
    yield (
        f"All 50 gossip members know of a crashed process after {median(crash['rumor'])} s; "
        f"memberlist needs {median(crash['memberlist, serf'])} s. A server that missed "
        f"{catch_up['missed writes']} writes to 1,000 keys is ready "
        f"{extremes(catch_up['quorum, seconds'])} s after its start; etcd needs "
        f"{extremes(catch_up['etcd, seconds'])} s. {origin(*used)}"
    )


def all_calls(tables: Tables) -> Iterator[str]:
    """Yield the performance page's loopback table."""
    yield from HEAD
    yield from (call_line(row["call"], row) for row in tables["calls"].rows)
    yield ""
    yield origin(tables["calls"])


def watch_costs(tables: Tables) -> Iterator[str]:
    """Yield the README's figures for watches."""
    yield "| For each watch | quorumkit | etcd | Ratio (95% interval) |"
    yield "|---|--:|--:|--:|"
    for row in tables["watch_cost"].rows:
        cells = row["for each watch"], median(row["quorum"]), median(row["etcd"])
        yield f"| {' | '.join(cells)} | {row[RATIO_HEADING]} |"
    yield ""
    yield origin(tables["watch_cost"])


def main_latencies(tables: Tables) -> Iterator[str]:
    """Yield the README's network figures, with etcd's alternative to reading at a follower."""
    yield from latency_table(tables, MAIN_LATENCIES)
    remote = tables["network"].row("regions", "read", "near", "leader")
    yield ""
    yield (
        f"If etcd's client bypasses its follower and calls the leader {round_trip(remote)} ms "
        f"away, a read takes {remote['etcd']} ms. {origin(tables['network'])}"
    )


def all_latencies(tables: Tables) -> Iterator[str]:
    """Yield the performance page's network figures."""
    yield from latency_table(tables, ALL_LATENCIES)
    first = tables["network"].row("regions", *FIRST_WRITE)
    yield ""
    yield (
        f"A new client's first call takes {first['quorum']} ms, and etcd's takes "
        f"{first['etcd']} ms. {origin(tables['network'])}"
    )


def latency_table(tables: Tables, labels: Labels) -> Iterator[str]:
    yield from NETWORK_HEAD
    for label, row in labelled(tables, labels):
        times = (f"{row[name]} ({row.get(f'{name} p99', 'n/a')})" for name in ("quorum", "etcd"))
        cells = label, str(round_trip(row)), row["limit"], *times, row[RATIO_HEADING]
        yield f"| {' | '.join(cells)} |"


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


def call_line(label: str, row: report.Row) -> str:
    ours, theirs = row["quorum, per second"], row["per second"]
    return line(label, row["callers"], ours, row["peer"], theirs, row)


def line(label: str, callers: str, ours: str, peer: str, theirs: str, row: report.Row) -> str:
    cells = label, callers, median(ours), peer, median(theirs), row[RATIO_HEADING]
    return f"| {' | '.join(cells)} |"


def median(cell: str) -> str:
    """Return `2` for the cell `2 (1 to 3)`."""
    return cell.partition(" (")[0]


def extremes(cell: str) -> str:
    """Return `1 to 3` for the cell `2 (1 to 3)`."""
    return cell.rpartition("(")[2].removesuffix(")")
