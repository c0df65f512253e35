"""Code shared by node programs: options, events and a closed-loop load generator.

A loop prints {"ev": "begin"} after its warm-up, {"ev": "end"} after the measurement, and then
{"ev": "result", "ops": N, "secs": S, "ops_s": R, "p50_ms": A, "p99_ms": B, "max_ms": C, "errs": E}.
"""

from __future__ import annotations

import asyncio
import json
import sys
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from time import perf_counter
from typing import Any


def node_parser(doc: str | None) -> ArgumentParser:
    """Return a parser with the options that `open_cluster` gives to each node program."""
    parser = ArgumentParser(description=(doc or "").partition("\n")[0])
    parser.add_argument("--id", type=int, help="which of the peers this server is")
    parser.add_argument("--peers", help="HOST:PORT of every server, with commas")
    parser.add_argument("--dir", type=Path, help="the data directory")
    return parser


def node_settings(options: Namespace) -> dict[str, Any]:
    """Return the arguments of `serve` for the server that these options describe."""
    members = {f"n{number}": at for number, at in enumerate(options.peers.split(","))}
    return {"name": f"n{options.id}", "data_dir": options.dir, "members": members}


def say(**event: object) -> None:
    """Print an event."""
    assert sys.__stdout__ is not None
    sys.__stdout__.write(json.dumps(event) + "\n")
    sys.__stdout__.flush()


async def orders() -> AsyncIterator[dict[str, Any]]:
    """Announce readiness, then yield commands until standard input closes; for asyncio."""
    say(ev="ready")
    while line := await asyncio.to_thread(sys.stdin.readline):
        yield json.loads(line)


class Window:
    """The time in which a closed loop is measured, and the latencies of its requests."""

    def __init__(self, *, many: int = 1) -> None:
        self.many = many
        """The operations in one request."""
        self.errors = 0
        self.is_open = self.is_over = False
        self.latencies: dict[int, int] = defaultdict(int)
        """A histogram: the number of requests by latency in microseconds."""
        self._started_at = 0.0

    def begin(self) -> None:
        """End the warm-up."""
        say(ev="begin")
        self.is_open = True
        self._started_at = perf_counter()

    def note(self, started_at: float) -> None:
        """Count a just-completed request that began at this `perf_counter` value."""
        if self.is_open:
            self.latencies[int(1e6 * (perf_counter() - started_at))] += 1

    def end(self) -> dict[str, Any]:
        """End the measurement, and return the event with its result."""
        self.is_open = False
        self.is_over = True
        seconds = perf_counter() - self._started_at
        say(ev="end")
        latencies = sorted(self.latencies.copy().items())
        count = sum(times for _, times in latencies)

        def quantile(part: float) -> float:
            below = 0
            for latency, times in latencies:
                below += times
                if below > part * (count - 1):
                    return latency / 1e3
            return 0.0

        return {
            "ev": "result",
            "ops": count * self.many,
            "secs": seconds,
            "ops_s": count * self.many / seconds,
            "p50_ms": quantile(0.5),
            "p99_ms": quantile(0.99),
            "max_ms": quantile(1),
            "errs": self.errors,
        }


async def run_load(request: Callable[[], Awaitable[object]], command: dict[str, Any]) -> None:
    """Run a closed loop of `c` asyncio tasks, each with one request in flight.

    The result is printed when all requests are answered, so none disturbs the next measurement.
    The first failed request stops the loop, and its error is raised.
    """
    window = Window()
    errors = []

    async def call_repeatedly() -> None:
        try:
            while not window.is_over:
                started_at = perf_counter()
                await request()
                window.note(started_at)
        except Exception as error:  # noqa: BLE001 - raised below
            errors.append(error)
            window.is_over = True

    callers = [asyncio.create_task(call_repeatedly()) for _ in range(command["c"])]
    await asyncio.wait(callers, timeout=command["warm"])
    window.begin()
    await asyncio.wait(callers, timeout=command["secs"])
    while not errors and sum(window.latencies.values()) < len(callers):  # the requests are slow
        await asyncio.wait(callers, timeout=0.01)
    result = window.end()
    await asyncio.wait(callers)
    if errors:
        raise errors[0]
    say(**result)
