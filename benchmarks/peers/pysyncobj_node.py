"""PySyncObj as a node program: `pip install pysyncobj`.

Batching (the default here) is faster with many callers, and `--single` with few. By default
PySyncObj sends batches and commits every 0.1 s; `--period 0.001` makes it much faster. It never
syncs its journal, so acknowledged writes are not durable. We measure it as shipped, and note this
below the table.

The `load` command increments a counter through callbacks in PySyncObj's own thread, which is its
fastest mode. The `store` command matches our workload: asyncio tasks write records to a dict.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
import time
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Any

from pysyncobj import (  # type: ignore[import-untyped,import-not-found,unused-ignore]
    SyncObj,
    SyncObjConf,
    replicated,
)

from benchmarks.raft.orders import ORDER, Order
from quorum._cli.bench_harness.load import Window, node_parser, run_load, say


class Counter(SyncObj):  # type: ignore[misc,unused-ignore]
    """A minimal replicated object that counts, and has a dict."""

    def __init__(self, me: str, others: list[str], conf: Any) -> None:
        self.applied = 0
        super().__init__(me, others, conf)
        self.values: dict[str, Order] = {}

    @replicated  # type: ignore[untyped-decorator,unused-ignore]
    def put(self, _data: bytes) -> None:
        """Increment the counter."""
        self.applied += 1

    @replicated  # type: ignore[untyped-decorator,unused-ignore]
    def store(self, key: str, value: Order) -> None:
        """Set a key."""
        self.values[key] = value


async def run_tasks(counter: Counter, order: dict[str, Any]) -> None:
    """Run a closed loop of asyncio tasks that write to the dict."""
    loop = asyncio.get_running_loop()
    keys = cycle([f"key-{number:04}" for number in range(1000)])
    waiting: set[asyncio.Future[None]] = set()

    def wake(future: asyncio.Future[None]) -> None:
        if future in waiting:
            waiting.remove(future)
            future.set_result(None)

    def request() -> asyncio.Future[None]:
        waiting.add(future := loop.create_future())
        counter.store(next(keys), ORDER, callback=lambda *_: answered(future))
        return future

    def answered(future: asyncio.Future[None]) -> None:
        with suppress(RuntimeError):  # the measurement has ended without this answer
            loop.call_soon_threadsafe(wake, future)

    load = asyncio.create_task(run_load(request, order))
    await asyncio.wait([load], timeout=order["warm"] + order["secs"])
    while not (await asyncio.wait([load], timeout=1))[0]:  # it never answers a call that was lost
        for future in list(waiting):
            wake(future)
    await load


def run_callbacks(counter: Counter, data: bytes, *, c: int, warm: float, secs: float) -> None:
    """Run a closed loop by callbacks, which is its fastest way: each answer sends the next."""
    window, finished = Window(), threading.Semaphore(0)

    def issue() -> None:
        begun = time.perf_counter()

        def answered(_result: object, error: int) -> None:
            if error:
                window.errors += 1
            else:
                window.note(begun)
            if window.is_over:
                finished.release()
            else:
                issue()

        counter.put(data, callback=answered)

    for _ in range(c):
        issue()
    time.sleep(warm)
    window.begin()
    time.sleep(secs)
    result = window.end()
    all(finished.acquire(timeout=1) for _ in range(c))  # it never answers a call that was lost
    say(**result)


def probe(counter: Counter) -> None:
    """Report the first successful proposal after a failed one."""
    working = False

    def answered(_result: object, error: int) -> None:
        nonlocal working
        if not error and not working:
            say(ev="ok", t=time.time())
        working = not error

    while True:
        counter.put(b"x" * 128, callback=answered)
        time.sleep(0.01)


def main() -> None:
    parser = node_parser(__doc__)
    parser.add_argument("--memory", action="store_true")
    parser.add_argument("--single", action="store_true", help="send one entry per message")
    parser.add_argument("--period", type=float, help="seconds between replication rounds")
    options = parser.parse_args()
    peers = options.peers.split(",")
    conf: dict[str, Any] = {"appendEntriesUseBatch": not options.single}
    if options.period:
        conf |= {"appendEntriesPeriod": options.period, "autoTickPeriod": options.period}
    conf["connectionRetryTime"] = 0.05  # by default a late peer stays unconnected for 5 s
    if not options.memory:
        conf["journalFile"] = str(Path(options.dir) / "journal")
    me = peers.pop(options.id)
    counter = Counter(me, peers, SyncObjConf(**conf))
    say(ev="ready")
    for line in sys.stdin:
        command: dict[str, Any] = json.loads(line)
        match command.pop("cmd"):
            case "role":
                leads = counter._isLeader() and counter.isReady()  # noqa: SLF001 - no public way
                say(ev="role", leader=bool(leads), applied=counter.applied)
            case "load":
                load = (counter, os.urandom(command.pop("size")))
                threading.Thread(
                    target=run_callbacks, args=load, kwargs=command, daemon=True
                ).start()
            case "store":
                asyncio.run(run_tasks(counter, command))
            case "probe":
                threading.Thread(target=probe, args=(counter,), daemon=True).start()
            case "quit":
                os._exit(0)


if __name__ == "__main__":
    main()
