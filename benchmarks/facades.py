"""Compares the durable throughput of callers in asyncio and in threads with that in trio.

    python -m benchmarks facades [--callers 1,16,256]

The same cluster, load and measurement as `throughput`; the callers in the leader's process are
tasks of trio, tasks of asyncio (`quorum.aio`) or threads (`quorum.blocking`). Every cell has a
fresh cluster, and the three take turns. `locks` is the upper bound for that number of threads: they
are only woken repeatedly, without a server.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import defaultdict
from queue import SimpleQueue
from threading import Lock, Thread
from typing import Any

import trio

from benchmarks.cluster import OURS, Program, open_cluster
from benchmarks.show import Progress, finish, numbers, parser_for, spread
from benchmarks.throughput import COLUMNS, summary

NODE = (sys.executable, "-m", "benchmarks.facade_node")
PROGRAMS = {
    "trio": OURS,
    "aio": Program("aio", (*NODE, "aio")),
    "blocking": Program("blocking", (*NODE, "blocking")),
}
SIZE = 128


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    parser.add_argument("--callers", type=numbers, default=[1, 16, 256], help="comma between")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="measured in each cell")
    options = parser.parse_args(argv)
    if options.quick:
        options.callers, options.runs, options.seconds = [4], 1, 0.2
    rows = summary(trio.run(measure, options), reference="trio")
    for callers in options.callers:
        turns = [turns_of_threads(callers, options.seconds) for _ in range(options.runs)]
        rows.append({"program": "locks", "callers": callers, "rate": spread(turns)})
    columns = {key: COLUMNS[key] for key in COLUMNS if key not in {"size", "many"}}
    finish("facades", rows, columns, options, note="ratio: to callers that are tasks of trio")


def turns_of_threads(callers: int, seconds: float) -> float:
    """Return the wake-ups per second that this number of idle threads can reach."""
    asleep: SimpleQueue[Lock] = SimpleQueue()

    def sleep() -> None:
        lock = Lock()
        lock.acquire()
        while True:
            asleep.put(lock)
            lock.acquire()  # the last call blocks for ever

    for _ in range(callers):
        Thread(target=sleep, daemon=True).start()
    turns, begun = 0, time.perf_counter()
    while time.perf_counter() - begun < seconds:
        asleep.get().release()
        turns += 1
    return turns / (time.perf_counter() - begun)


async def measure(options: argparse.Namespace) -> dict[tuple[Any, ...], list[dict[str, Any]]]:
    """Measure the three kinds of callers alternately, for each number of callers."""
    samples: defaultdict[tuple[Any, ...], list[dict[str, Any]]] = defaultdict(list)
    progress = Progress(len(options.callers) * options.runs * len(PROGRAMS))
    warm = min(1.0, options.seconds)
    for callers in options.callers:
        for _ in range(options.runs):
            for name, program in PROGRAMS.items():
                progress.step(f"{name}, {callers} callers")
                async with open_cluster(program) as cluster:
                    result = await cluster.measure(
                        "load", c=callers, size=SIZE, warm=warm, secs=options.seconds
                    )
                samples[name, callers, SIZE, 1].append(result)
    progress.close()
    return samples


if __name__ == "__main__":
    main()
