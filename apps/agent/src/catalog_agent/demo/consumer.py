"""A consumer: a process that calls `http://words/count` through the load balancer.

The work is real: it sends the source files of Python's standard library, one after another, and
compares each response with its own count. It prints its progress for the demo, as lines of JSON.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import trio
from attrs import asdict, define

from catalog_agent.demo.provider import BODY_BYTES_MAX, count_words
from catalog_balancer import Balancer, BalancerConfig, Balancers
from catalog_balancer.httpx import AsyncTransport

TEXTS_MAX = 100
CALL_TIMEOUT_SECONDS = 10.0
"""A generous timeout for busy machines. A killed provider refuses connections immediately."""
PAUSE_SECONDS = 0.02
"""The pause between two calls of a worker, which limits the CPU load."""
REPORT_SECONDS = 0.1
WORKERS = 2


def texts() -> list[str]:
    """Return sample documents: the source files of the standard library."""
    sources = sorted(Path(os.__file__).parent.glob("*.py"))[:TEXTS_MAX]
    found = [path.read_text(encoding="utf-8", errors="replace") for path in sources]
    return [text for text in found if len(text.encode()) <= BODY_BYTES_MAX] or [str(__doc__)]


@define
class Counts:
    """The outcomes of the calls."""

    calls: int = 0
    """Calls with a correct answer."""
    wrong: int = 0
    """Calls with a wrong answer."""
    failed: int = 0
    """Calls that no provider answered."""
    why: str = ""
    """The error of the first such call."""

    async def call(self, http: httpx.AsyncClient, text: str, expected: dict[str, Any]) -> None:
        """Have one text counted. Counting twice does no harm, which the header says."""
        headers = {"Idempotency-Key": str(self.calls)}
        try:
            response = await http.post("http://words/count", content=text, headers=headers)
            answer = response.raise_for_status().json()
        except (httpx.HTTPError, ValueError) as error:
            self.failed = self.failed + 1
            self.why = self.why or repr(error)
            return
        if expected.items() <= answer.items():
            self.calls += 1
        else:
            self.wrong += 1


def providers(balancer: Balancer) -> dict[str, Any]:
    """Return the healthy providers, near and distant, the ejected ones, and the failures."""
    known = {stats.endpoint.row.service.id: stats for stats in balancer.statistics()}
    healthy = {name: stats.endpoint for name, stats in known.items() if not stats.endpoint.problem}
    nearest = min((endpoint.priority for endpoint in healthy.values()), default=0)
    return {
        "providers": [name for name, endpoint in healthy.items() if endpoint.priority == nearest],
        "reserve": [name for name, endpoint in healthy.items() if endpoint.priority > nearest],
        "ejected": [name for name, stats in known.items() if stats.ejected],
        "errors": {name: stats.failures for name, stats in known.items() if stats.failures},
    }


async def consume(agent: str) -> None:
    """Work until killed."""
    counts = Counts()

    async def work(tasks: Iterator[tuple[str, dict[str, Any]]]) -> None:
        for text, expected in tasks:
            await counts.call(http, text, expected)
            await trio.sleep(PAUSE_SECONDS)

    tasks = itertools.cycle([(text, dict[str, Any](count_words(text))) for text in texts()])
    config = BalancerConfig(policy="round_robin", wait=CALL_TIMEOUT_SECONDS)
    balancers = Balancers(agent, config=config)
    transport = AsyncTransport(balancers)
    async with (
        httpx.AsyncClient(transport=transport, timeout=CALL_TIMEOUT_SECONDS) as http,
        trio.open_nursery() as nursery,
    ):
        for _ in range(WORKERS):
            nursery.start_soon(work, tasks)
        while True:
            sys.stdout.write(json.dumps(asdict(counts) | providers(balancers["words"])) + "\n")
            sys.stdout.flush()
            await trio.sleep(REPORT_SECONDS)


def main() -> None:
    """Consume until killed."""
    parser = argparse.ArgumentParser(
        prog="python -m catalog_agent.demo.consumer", description=__doc__
    )
    parser.add_argument("--agent", required=True)
    options = parser.parse_args()
    trio.run(consume, options.agent)


if __name__ == "__main__":
    main()
