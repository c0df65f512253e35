"""Copy the figures of benchmarks/results.md to the README, the performance page and their chart.

Run this after `python -m benchmarks report`; it measures nothing itself. It replaces the text
between `<!-- figures: NAME -->` and `<!-- end -->`. A test checks that all three are up to date.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from benchmarks import picture, report
from benchmarks.report import Recorded
from benchmarks.show import DRIFT_WARNING, RATIO_HEADING, parser_for
from quorum._bench.cluster import Failed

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
    excerpts = {"summary": summary, "calls": all_calls}

    def replace(found: re.Match[str]) -> str:
        lines = map(report.wrapped, excerpts[found["name"]](tables))
        return "\n".join([f"<!-- figures: {found['name']} -->", *lines, "<!-- end -->"])

    try:
        files = {page: EXCERPT.sub(replace, page.read_text()) for page in PAGES}
    except KeyError as error:
        raise Failed(f"the results lack {error}: measure again with all peers installed") from None
    return files | {PICTURE: picture.draw(tables["calls"].rows)}


def summary(tables: Tables) -> Iterator[str]:
    """Yield the README's figures. They compare us only with peers that are equally durable."""
    yield from HEAD
    for cells, label in README_CALLS.items():
        yield call_line(label, tables["calls"].row(*cells))
    row = tables["consul"].row("catalog-register")
    yield line("service registration", "64", row["ours"], "Consul", row["peer"], row)
    ours, row = (tables["sqlite"].row(f"writes, {kind}", "1") for kind in ("threads", "dqlite"))
    yield line("SQLite commit", "1", ours["per second"], "dqlite", row["per second"], row)
    crash, (catch_up,) = tables["gossip"].row("killed, failed, all, s"), tables["catch_up"].rows
    yield ""
    yield (
        f"All 50 gossip members know of a crashed process after {median(crash['rumor'])} s; "
        f"memberlist needs {median(crash['memberlist, serf'])} s. A server that missed "
        f"{catch_up['missed writes']} writes to 1,000 keys is ready "
        f"{extremes(catch_up['quorum, seconds'])} s after its start; etcd needs "
        f"{extremes(catch_up['etcd, seconds'])} s. {origin(*tables.values())}"
    )


def all_calls(tables: Tables) -> Iterator[str]:
    """Yield the performance page's table."""
    yield from HEAD
    yield from (call_line(row["call"], row) for row in tables["calls"].rows)
    yield ""
    yield origin(tables["calls"])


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
