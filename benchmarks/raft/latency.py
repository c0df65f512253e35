"""Compares the latency of one durable command with the machine's lower bound.

    python -m benchmarks latency [--against pysyncobj] [--plot F]

The lower bound (floor) is one loopback round trip plus an fsync of the same bytes, both measured in
this run. The ratio is a command's latency divided by the floor.
"""

from __future__ import annotations

import os
import socket
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import trio

from benchmarks.raft.cluster import OURS, add_against
from benchmarks.show import finish, parser_for
from quorum._cli.bench_harness.cluster import open_cluster
from quorum._cli.bench_harness.show import Bars, Progress, draw_charts

COLUMNS = {"what": "what", "p50_ms": "p50 ms", "p99_ms": "p99 ms", "floors": "p50 / floor"}
SIZE = 128


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__, plot=True)
    add_against(parser)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0)
    options = parser.parse_args(argv)
    if options.quick:
        options.runs, options.seconds = 1, 0.3
    programs = [OURS, *options.against]
    samples: dict[str, list[tuple[float, float]]] = {}
    progress = Progress(options.runs * (2 + len(programs)))
    for _ in range(options.runs):
        for name, measure in (("bare sync", bare_sync), ("bare round trip", bare_round_trip)):
            progress.step(name)
            samples.setdefault(name, []).append(quantiles(measure(options.seconds / 3)))
        for program in programs:
            progress.step(program.name)
            result = trio.run(one_caller, program, options.seconds)
            samples.setdefault(program.name, []).append((result["p50_ms"], result["p99_ms"]))
    progress.close()
    finish("latency", summary(samples), COLUMNS, options, plot=draw)


async def one_caller(program: Any, seconds: float) -> dict[str, Any]:
    """Measure sequential commands on a fresh cluster."""
    async with open_cluster(program) as cluster:
        return await cluster.measure("load", c=1, size=SIZE, warm=min(1.0, seconds), secs=seconds)


def bare_sync(seconds: float) -> list[float]:
    """Measure a bare append and fdatasync."""
    with tempfile.NamedTemporaryFile() as file:
        descriptor, payload = file.fileno(), os.urandom(SIZE)

        def once() -> None:
            os.write(descriptor, payload)
            os.fdatasync(descriptor)

        return timed(once, seconds)


def bare_round_trip(seconds: float) -> list[float]:
    """Measure a bare TCP round trip between two threads on loopback."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        here = socket.create_connection(listener.getsockname())
        there, _ = listener.accept()
    for sock in (here, there):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def echo() -> None:
        while data := there.recv(4096):
            there.sendall(data)

    thread = threading.Thread(target=echo, daemon=True)
    thread.start()
    payload = os.urandom(SIZE)

    def once() -> None:
        here.sendall(payload)
        here.recv(4096)

    with there, here:
        result = timed(once, seconds)
        here.shutdown(socket.SHUT_WR)
        thread.join()
    return result


def timed(once: Callable[[], None], seconds: float) -> list[float]:
    """Repeat a call for some seconds, and return each duration in milliseconds."""
    taken, stop = [], time.perf_counter() + seconds
    while (begun := time.perf_counter()) < stop:
        once()
        taken.append((time.perf_counter() - begun) * 1e3)
    return taken


def quantiles(milliseconds: list[float]) -> tuple[float, float]:
    """Median and 99th percentile."""
    ordered = sorted(milliseconds)
    return ordered[len(ordered) // 2], ordered[int(0.99 * (len(ordered) - 1))]


def summary(samples: Mapping[str, list[tuple[float, float]]]) -> list[dict[str, Any]]:
    """Return a row for each program, with medians over the runs."""
    rows: list[dict[str, Any]] = [
        {
            "what": name,
            "p50_ms": statistics.median(p50 for p50, _ in runs),
            "p99_ms": statistics.median(p99 for _, p99 in runs),
        }
        for name, runs in samples.items()
    ]
    floor = rows[0]["p50_ms"] + rows[1]["p50_ms"]
    for row in rows[2:]:
        row["floors"] = row["p50_ms"] / floor
    return rows


def draw(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    """Plot the median and the 99th percentile."""
    groups = {row["what"]: {"p50": row["p50_ms"], "p99": row["p99_ms"]} for row in rows}
    draw_charts(path, Bars(groups, "One caller: what a durable command takes", "ms"))


if __name__ == "__main__":
    main()
