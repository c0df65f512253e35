"""A consumer: a process that looks for a service and gives work to whatever it finds.

The work is real: it sends the source files of Python's standard library, one after another, to the
providers in turn, and compares each answer with its own count.
A provider that does not answer costs an error, and the text goes to the next one: no work is lost.

Progress is printed for the demo as lines of JSON: `{"list": [...], "index": ...}` whenever the list
of healthy providers changes, and `{"calls": ..., "errors": {...}, ...}` a few times a second.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import json
import os
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio
from attrs import define, field

import catalog
from catalog.config.agent import Address
from catalog.features.queries.requests import ExecuteQuery
from catalog.features.services.values import Instance
from catalog.interfaces.demo.provider import BODY_BYTES_MAX, count_words

__all__ = ["Consumer", "main", "texts"]

TEXTS_MAX = 100
CALL_TIMEOUT_SECONDS = 10.0
"""A generous timeout for busy machines. A killed provider refuses connections immediately."""
PAUSE_SECONDS = 0.02
"""The pause between two calls of a worker, which limits the CPU load."""
ASK_SECONDS = 0.2
"""The interval for polling a prepared query."""
REPORT_SECONDS = 0.25
WORKERS = 2


def texts() -> list[str]:
    """Return some real texts: the sources of the standard library."""
    sources = sorted(Path(os.__file__).parent.glob("*.py"))[:TEXTS_MAX]
    found = [path.read_text(encoding="utf-8", errors="replace") for path in sources]
    return [text for text in found if len(text.encode()) <= BODY_BYTES_MAX] or [str(__doc__)]


@define
class Consumer:
    """The provider list and the call counters of one consumer."""

    healthy: tuple[Instance, ...] = ()
    """The providers to call, as the catalog has them."""
    calls: int = 0
    """Calls with a correct answer."""
    wrong: int = 0
    """Calls with a wrong answer."""
    errors: Counter[str] = field(factory=Counter)
    """Calls that failed, by provider."""
    host: str = "127.0.0.1"
    """The source address of its calls."""
    _changed: trio.Event = field(factory=trio.Event)
    _turn: int = 0

    async def follow(self, client: catalog.Client, service: str) -> None:
        """Update the provider list from a subscription."""
        async with client.subscribe(service) as subscription:
            async for _ in subscription:
                view = subscription.view.select(healthy=True)
                self.take(view.instances, view.index)

    async def ask(self, client: catalog.Client, query: str) -> None:
        """Update the provider list by polling a prepared query."""
        while True:
            with suppress(catalog.Unavailable):  # keep the old list
                found = await client.ask(ExecuteQuery(query))
                if found.value is not None:
                    instances = sorted(found.value.instances, key=lambda one: one.service.id)
                    self.take(tuple(instances), found.index)
            await trio.sleep(ASK_SECONDS)

    def take(self, instances: tuple[Instance, ...], index: int) -> None:
        """Replace the provider list, and print it if it has changed."""
        if instances != self.healthy:
            self.healthy = instances
            self._changed.set()
            self._changed = trio.Event()
            emit({"list": [one.service.id for one in instances], "index": index})

    async def work(self, tasks: itertools.cycle[tuple[str, dict[str, Any]]]) -> None:
        """Send texts to the providers, until cancelled."""
        for text, expected in tasks:
            answered = False
            while not answered:
                answered = await self.call(await self.choose(), text, expected)
                await trio.sleep(PAUSE_SECONDS)

    async def choose(self) -> Instance:
        """Return the next provider in turn, as soon as there is one."""
        while not self.healthy:
            await self._changed.wait()
        self._turn += 1
        return self.healthy[self._turn % len(self.healthy)]

    async def call(self, provider: Instance, text: str, expected: dict[str, Any]) -> bool:
        """Have one text counted by one provider; return whether it answered."""
        try:
            answer = await trio.to_thread.run_sync(
                post,
                (provider.address, provider.service.port),
                text,
                self.host,
                abandon_on_cancel=True,
            )
        except (OSError, http.client.HTTPException, ValueError):
            self.errors[provider.service.id] += 1
            return False
        answer.pop("provider", None)
        if answer == expected:
            self.calls += 1
        else:
            self.wrong += 1
        return True

    async def report(self) -> None:
        """Print the counts, a few times a second."""
        while True:
            emit(
                {
                    "calls": self.calls,
                    "wrong": self.wrong,
                    "errors": dict(self.errors),
                }
            )
            await trio.sleep(REPORT_SECONDS)


def post(address: Address, text: str, host: str) -> dict[str, Any]:
    """Ask a provider to count a text, from a host of our own; blocks."""
    connection = http.client.HTTPConnection(
        *address, timeout=CALL_TIMEOUT_SECONDS, source_address=(host, 0)
    )
    try:
        connection.request("POST", "/count", text.encode())
        response = connection.getresponse()
        body = response.read(BODY_BYTES_MAX)
        if response.status != 200:
            raise http.client.HTTPException(f"status {response.status}")
        answer = json.loads(body)
        return answer if isinstance(answer, dict) else {"answer": answer}
    finally:
        connection.close()


def emit(line: dict[str, Any]) -> None:
    """Print one line for the demo."""
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


async def consume(options: argparse.Namespace) -> None:
    """Find providers by way of an agent, and work until killed."""
    consumer = Consumer(host=options.host)
    tasks = itertools.cycle([(text, dict[str, Any](count_words(text))) for text in texts()])
    async with catalog.connect(options.agent) as client, trio.open_nursery() as nursery:
        if options.query is None:
            nursery.start_soon(consumer.follow, client, options.service)
        else:
            nursery.start_soon(consumer.ask, client, options.query)
        nursery.start_soon(consumer.report)
        for _ in range(WORKERS):
            nursery.start_soon(consumer.work, tasks)


def main() -> None:
    """Consume until killed."""
    parser = argparse.ArgumentParser(
        prog="python -m catalog.interfaces.demo.consumer", description=__doc__
    )
    parser.add_argument("--agent", required=True)
    parser.add_argument("--service", default="words")
    parser.add_argument("--query", help="a prepared query to ask, instead of subscribing")
    parser.add_argument("--host", default="127.0.0.1", help="the source address of its calls")
    trio.run(consume, parser.parse_args())


if __name__ == "__main__":
    main()
