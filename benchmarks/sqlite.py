"""Compares the writes of a replicated SQLite database with dqlite.

    python -m benchmarks sqlite

Both run three durable servers on loopback, and write rows with random keys of 32 bytes and values
of 1 KiB, one in each transaction. Only successful writes count. The callers are in the leader's
process. dqlite's use a socket, as do those of "quorum, client"; those of "quorum" use the replica.
dqlite is measured if `dqlite-benchmark` is installed (Debian: go-dqlite).
"""

from __future__ import annotations

import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import trio

from benchmarks.show import finish, parser_for, spread
from quorum.bench.cluster import Program, free_ports, open_cluster
from quorum.bench.show import Progress, callers_text, numbers

COLUMNS = {
    "what": "what",
    "callers": "callers",
    "rates": "rows/s",
    "same": "x dqlite",
    "best": "x dqlite's best",
}
VALUE_BYTES = 1024
DQLITE = "dqlite-benchmark"
START_SECONDS_MAX = 60
OURS = Program("quorum", (sys.executable, "-m", "benchmarks.sqlite_node"))


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    parser.add_argument("--callers", type=numbers, default=[1, 16])
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5)
    options = parser.parse_args(argv)
    if options.quick:
        options.callers, options.runs, options.seconds = [4], 1, 1
    measures: dict[str, Any] = {"dqlite": dqlite} if shutil.which(DQLITE) else {}
    measures["quorum"] = partial(ours, client=False)
    measures["quorum, client"] = partial(ours, client=True)
    rates: dict[tuple[str, int], list[float]] = {}
    progress = Progress(options.runs * len(options.callers) * len(measures))
    for _ in range(options.runs):
        for callers in options.callers:
            for name, measure in measures.items():
                progress.step(f"{name}, {callers_text(callers)}")
                rate = trio.run(measure, callers, options.seconds)
                rates.setdefault((name, callers), []).append(rate)
    progress.close()
    note = "" if "dqlite" in measures else f"Install {DQLITE} to compare."
    finish("sqlite", summary(rates), COLUMNS, options, note=note)


async def ours(callers: int, seconds: int, *, client: bool) -> float:
    """Return the rows per second of a fresh cluster. Like dqlite's, it has no warm-up."""
    async with open_cluster(OURS) as cluster:
        load = {"c": callers, "size": VALUE_BYTES, "client": client, "warm": 0, "secs": seconds}
        rate: float = (await cluster.measure("load", "leader", **load))["ops_s"]
    return rate


async def dqlite(callers: int, seconds: int) -> float:
    """Return the successful writes per second of dqlite's own benchmark."""
    first, *others = addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with tempfile.TemporaryDirectory(prefix="dqlite-benchmark-") as directory:
        start = [DQLITE, "--dir", directory, "--db"]
        load = [f"--workers={callers}", f"--duration={seconds}", f"--value-size={VALUE_BYTES}"]

        async def join() -> None:
            async with trio.open_nursery() as joined:
                for address in others:
                    await trio.sleep(0.5)  # dqlite makes one membership change at a time
                    line = [*start, address, "--join", first]
                    joined.start_soon(partial(trio.run_process, line, check=False, **quiet))

        with trio.fail_after(START_SECONDS_MAX + seconds):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(join)
                driver = [*start, first, "--driver", "--cluster", ",".join(addresses), *load]
                await trio.run_process(driver, **quiet)
                nursery.cancel_scope.cancel()
        return successes(Path(directory) / first / "results") / seconds


def successes(results: Path) -> int:
    """Add up the reports of dqlite's workers. `n` counts successes, and `n_err` failures."""
    texts = [path.read_text() for path in results.glob("*-exec-*")]
    return sum(int(count) for text in texts for count in re.findall(r"(?m)^n (\d+)$", text))


def summary(rates: Mapping[tuple[str, int], list[float]]) -> list[dict[str, Any]]:
    """Return a row for each program and number of callers, with medians over the runs."""
    medians = {key: statistics.median(runs) for key, runs in rates.items()}
    theirs = {callers: rate for (name, callers), rate in medians.items() if name == "dqlite"}
    rows = []
    for (name, callers), rate in medians.items():
        row = {
            "what": name,
            "callers": callers,
            "rate": rate,
            "rates": spread(rates[name, callers]),
        }
        if name != "dqlite" and theirs.get(callers):
            row |= {"same": rate / theirs[callers], "best": rate / max(theirs.values())}
        rows.append(row)
    return rows


if __name__ == "__main__":
    main()
