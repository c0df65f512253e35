"""Compares quorumkit-sqlite with dqlite, a plain file and PostgreSQL.

    python -m benchmarks sqlite

Three durable servers run on loopback. Writers on the leader's machine insert one row per
transaction, with a random 32-byte key and a 1 KiB value. Only successful writes count. The scan
reads an 8 MB table, larger than SQLite's cache, from the server's file. The Django page runs 28
queries on a follower; see `django_page.py`. dqlite is included if `dqlite-benchmark` is installed
(Debian: go-dqlite), and PostgreSQL if it and psycopg2 are installed.

A ratio is our rate divided by the rate in its row.

The systems do not do the same work: a quorumkit-sqlite transaction begins with a read barrier, and
its SQL runs outside the server's process.
"""

from __future__ import annotations

import multiprocessing
import os
import re
import shutil
import sqlite3
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

import quorum_sqlite
from benchmarks.peers.hints import report_missing
from benchmarks.show import RATIO_HEADING, drift_note, finish, paired_ratio, parser_for, spread
from benchmarks.sqlite.django_page import find_postgresql, pages, postgresql
from quorum import blocking
from quorum._cli.bench_harness.show import numbers
from quorumkit import free_ports

COLUMNS = {"what": "what", "callers": "callers", "rates": "per second", "ratio_cell": RATIO_HEADING}
OURS = {"writes": "writes, threads", "scans": "scans, replicated", "pages": "pages, replicated"}
"""For each kind of work, the row with which the others are compared."""
NAMES = ("ann", "bob", "cem")
VALUE_BYTES = 1024
DQLITE = "dqlite-benchmark"
START_SECONDS_MAX = 60


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    parser.add_argument("--callers", type=numbers, default=[1, 16])
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2)
    options = parser.parse_args(argv)
    if options.quick:
        options.callers, options.runs, options.seconds = [2], 1, 1
    if not shutil.which(DQLITE):
        report_missing("dqlite")
    if not find_postgresql():
        report_missing("PostgreSQL")
    rates: dict[tuple[str, int], list[float]] = {}
    for _ in range(options.runs):
        for what, callers, rate in measure(options.callers, options.seconds):
            rates.setdefault((what, callers), []).append(rate)
    finish("sqlite", list(rows_of(rates)), COLUMNS, options, note=drift_note(rates.values()))


def rows_of(rates: dict[tuple[str, int], list[float]]) -> Iterator[dict[str, Any]]:
    """Yield the rows of the table, from the rate of each run."""
    for (what, callers), runs in rates.items():
        rate, ours = statistics.median(runs), OURS[what.partition(",")[0]]
        row = {"what": what, "callers": callers, "rate": rate, "rates": spread(runs)}
        if what != ours and all(runs + rates[ours, callers]):
            row |= paired_ratio(rates[ours, callers], runs)
        yield row


def measure(counts: list[int], seconds: int) -> Iterator[tuple[str, int, float]]:
    """Yield each measurement once: its name, its number of callers, and its rate."""
    processes = partial(ProcessPoolExecutor, mp_context=multiprocessing.get_context("fork"))
    with leader_of_cluster() as leader, ExitStack() as stack:
        for callers in counts:
            yield "writes, threads", callers, writes(leader, ThreadPoolExecutor, callers, seconds)
            if callers > 1:
                yield "writes, processes", callers, writes(leader, processes, callers, seconds)
        yield "scans, replicated", 1, scans(f"file:{leader}")
        yield "scans, plain file", 1, scans(f"file:{leader.with_name('plain')}")
        for what, database in page_databases(leader, stack).items():
            with processes(1) as pool:
                rate = pool.submit(pages, database, seconds).result()
            yield f"pages, {what}", 1, rate
    for callers in counts:
        if shutil.which(DQLITE):
            yield "writes, dqlite", callers, trio.run(dqlite, callers, seconds)


def page_databases(leader: Path, stack: ExitStack) -> dict[str, dict[str, Any]]:
    """Return Django's settings for each system. The stack ends what this starts."""
    follower = leader.with_name(next(name for name in NAMES if name != leader.name))
    plain = leader.with_name("plain-site")
    sqlite = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"timeout": START_SECONDS_MAX}}
    databases = {
        "replicated": {**sqlite, "NAME": follower},
        "plain file": {**sqlite, "NAME": plain},
    }
    if programs := find_postgresql():
        databases["PostgreSQL"] = stack.enter_context(postgresql(programs))
    return databases


def new_members() -> str:
    ports = zip(NAMES, free_ports(len(NAMES)), strict=True)
    return ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports)


@contextmanager
def leader_of_cluster() -> Iterator[Path]:
    """Run three servers, and yield the directory of the leader."""
    with tempfile.TemporaryDirectory() as top, ExitStack() as servers:
        members = new_members()
        for name in NAMES:
            directory = Path(top, name)
            servers.enter_context(
                quorum_sqlite.serve(name=name, data_dir=directory, members=members)
            )
        with closing(sqlite3.connect(directory, timeout=START_SECONDS_MAX)) as db:
            db.execute("CREATE TABLE model (key TEXT, value TEXT, UNIQUE(key))")
        with blocking.connect(members) as client:
            leader = Path(top, client.status().leader or NAMES[0])
        yield leader


def write_until(path: Path, end: float) -> int:
    """Return the number of rows that were committed in time."""
    with closing(sqlite3.connect(path, isolation_level=None, timeout=START_SECONDS_MAX)) as db:
        rows = -1
        while time.monotonic() < end:
            row = os.urandom(16).hex(), os.urandom(VALUE_BYTES // 2).hex()
            db.execute("INSERT OR REPLACE INTO model (key, value) VALUES (?, ?)", row)
            rows += 1
    return max(0, rows)


def writes(path: Path, make_pool: Callable[[int], Any], callers: int, seconds: int) -> float:
    """Return the rows per second. The first, short round starts the threads or processes."""
    with make_pool(callers) as pool:
        for duration in (0.2, seconds):
            end = time.monotonic() + duration
            rows: int = sum(pool.map(write_until, [path] * callers, [end] * callers))
    return rows / seconds


def scans(uri: str) -> float:
    """Return the scans per second, by the median of some."""
    with closing(sqlite3.connect(uri, uri=True, timeout=START_SECONDS_MAX)) as db:
        db.execute(
            "CREATE TABLE large AS "
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000) "
            "SELECT i, hex(randomblob(75)) AS text FROM n"
        )
        # A server keeps up to 16 MB of changed pages in memory. This moves the table to its file.
        db.execute("CREATE TABLE filler AS SELECT zeroblob(17000000)")
        durations = []
        for _ in range(15):
            began = time.perf_counter()
            db.execute("SELECT count(*) FROM large WHERE text LIKE '%ABC%'").fetchall()
            durations.append(time.perf_counter() - began)
    return 1 / statistics.median(durations)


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


if __name__ == "__main__":
    main()
