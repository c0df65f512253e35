"""A web application workload, shared by the node programs for quorum and etcd.

The `handle` command keeps a worker busy until it exits. The `pause` command measures a single
caller that pauses between calls, so that each call finds the servers idle.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from time import perf_counter, thread_time
from typing import Any

from quorum._cli.bench_harness.load import Window, say

HANDLER_SECONDS = 0.02
"""The CPU time of one request in a busy worker."""
PAUSE_SECONDS = 0.01
"""The time between two calls of a caller that pauses."""


class Application:
    """A worker whose requests each make one write."""

    def __init__(self, write: Callable[[], Coroutine[Any, Any, object]]) -> None:
        self._write = write
        self._handling: asyncio.Task[None] | None = None

    async def obey(self, order: dict[str, Any]) -> None:
        """Execute the order `handle` or `pause`."""
        if order["cmd"] == "handle":
            self._handling = asyncio.create_task(self._handle_requests())
            say(ev="handle")
            return
        window = Window()
        await self._call_with_pauses(window, order["warm"])
        window.begin()
        waited = await self._call_with_pauses(window, order["secs"])
        result = window.end()
        say(**result | {"ops_s": result["ops"] / waited})

    async def _handle_requests(self) -> None:
        """Compute nine tenths of the time. Requests arrive without waiting for earlier writes."""
        async with asyncio.TaskGroup() as requests:
            while True:
                requests.create_task(self._write())
                await asyncio.sleep(HANDLER_SECONDS / 9)
                end = thread_time() + HANDLER_SECONDS
                while thread_time() < end:
                    "".join([f"<td>{cell}</td>" for cell in range(200)])

    async def _call_with_pauses(self, window: Window, seconds: float) -> float:
        """Call for this long, and return the seconds that were spent in the calls."""
        end, waited = perf_counter() + seconds, 0.0
        while not waited or perf_counter() < end:
            await asyncio.sleep(PAUSE_SECONDS)
            begun = perf_counter()
            await self._write()
            window.note(begun)
            waited += perf_counter() - begun
        return waited
