"""The CPU time of a custom registry's server: for routers that watch, and for rows that expire.

This file imports nothing from `benchmarks`, so the Python of release 0.3 can run it as a script.
That release has no `keep`, and renews each row three times in a period, as its guide says.
"""

from __future__ import annotations

import argparse
import logging
import subprocess
import sys
import time
from collections.abc import Callable

import trio
from attrs import frozen

import catalog

HAS_KEEP = hasattr(catalog.Registry, "keep")
WATCHED_ROWS, ROUTERS, CHANGES = 500, 50, 3
CLIENTS, ROWS_PER_CLIENT = 100, 100
IDLE_SECONDS = 5.0


@frozen
class Worker:
    """A row; it never expires if `ttl` is `None`."""

    name: str
    ttl: float | None = None
    load: int = 0
    address: str = "10.0.0.1:8000"
    models: tuple[str, ...] = ("llama", "qwen")


WORKERS = catalog.Table("workers", Worker, "name", ttl=lambda row: row.ttl)


@frozen
class Report(catalog.Command[None]):
    """Write a row."""

    worker: Worker

    def apply(self, db: catalog.Store) -> None:
        """See `Command.apply`."""
        db[WORKERS].put(self.worker)


@frozen
class Workers(catalog.Query[tuple[Worker, ...]]):
    """Return all rows."""

    def run(self, db: catalog.Store) -> tuple[Worker, ...]:
        """See `Query.run`."""
        return db[WORKERS].all()


if HAS_KEEP:
    WORKERS.on_keep(Report)


def serve() -> None:
    """Print the server's address, and then its CPU time for each line of input."""
    feature = catalog.Feature("pool", [WORKERS], [Report], [Workers])
    with catalog.blocking.open_node(catalog.AgentConfig.dev(bind="127.0.0.1:0"), feature) as node:
        node.wait_leader()
        print(node.address, flush=True)
        for _ in sys.stdin:
            print(time.process_time(), flush=True)


async def watch(address: str, cpu: Callable[[], float], options: argparse.Namespace) -> str:
    """Measure one change of a row that all routers watch."""
    routers = options.clients or ROUTERS
    seen: dict[int, int] = {}

    async def route(number: int) -> None:
        async with catalog.connect_node(address, hold=60) as router:
            async for workers in router.watch(Workers()):
                seen[number] = workers[0].load

    async def wait_until_all_have(load: int) -> None:
        while list(seen.values()) != [load] * routers:  # noqa: ASYNC110 - it is not measured
            await trio.sleep(0.05)
        await trio.sleep(1)  # they ask again

    async with catalog.connect_node(address, hold=60) as writer, trio.open_nursery() as nursery:
        for number in range(WATCHED_ROWS):
            await writer.do(Report(Worker(f"w{number:03}")))
        for number in range(routers):
            nursery.start_soon(route, number)
        await wait_until_all_have(0)
        before = cpu()
        for load in range(1, CHANGES + 1):
            await writer.do(Report(Worker("w000", load=load)))
            await wait_until_all_have(load)
        each = (cpu() - before) / CHANGES
        nursery.cancel_scope.cancel()
    return f"{1000 * each:.0f} ms for a change, with {WATCHED_ROWS} rows and {routers} routers"


async def keep(address: str, cpu: Callable[[], float], options: argparse.Namespace) -> str:
    """Measure one period in which all rows stay alive."""
    clients, ttl = options.clients or CLIENTS, options.ttl

    async def renew(client: catalog.Registry, row: Worker) -> None:
        if not await client.renew(WORKERS, row.name):
            raise RuntimeError("a row has expired, because this machine is too slow: raise --ttl")

    async def keep_row(client: catalog.Registry, row: Worker, begun: trio.Event) -> None:
        async with client.keep(WORKERS, row) as kept:
            begun.set()
            await kept.wait_lost()

    async def hold(number: int, task_status: trio.TaskStatus[None]) -> None:
        rows = {Worker(f"{number}/{one}", ttl): trio.Event() for one in range(ROWS_PER_CLIENT)}
        async with catalog.connect_node(address, hold=60) as client, trio.open_nursery() as tasks:
            async with trio.open_nursery() as writes:
                for row, begun in rows.items():
                    if HAS_KEEP:
                        tasks.start_soon(keep_row, client, row, begun)
                        writes.start_soon(begun.wait)
                    else:
                        writes.start_soon(client.do, Report(row))
            task_status.started()
            while not HAS_KEEP:
                await trio.sleep(ttl / 3)
                for row in rows:
                    tasks.start_soon(renew, client, row)

    async with trio.open_nursery() as nursery:
        for number in range(clients):
            await nursery.start(hold, number)
        await trio.sleep(1)
        before = cpu()
        await trio.sleep(ttl)
        seconds = cpu() - before
        nursery.cancel_scope.cancel()
    rows = clients * ROWS_PER_CLIENT
    return f"{1000 * seconds:.0f} ms to keep {rows} rows of {clients} clients for {ttl:g} s"


def main(arguments: list[str]) -> None:
    """Run one measurement against a server in another process."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="?", choices=["watch", "keep", "serve"], default="watch")
    parser.add_argument("--quick", dest="clients", action="store_const", const=2, help="2 clients")
    parser.add_argument("--ttl", type=float, default=10.0, help="of the rows, in seconds")
    parser.add_argument("--clients", type=int, help="by default 50 for watch, and 100 for keep")
    options = parser.parse_args(arguments)
    logging.disable(logging.WARNING)
    if options.part == "serve":
        serve()
        return
    line, pipe = [sys.executable, __file__, "serve"], subprocess.PIPE
    with subprocess.Popen(line, stdin=pipe, stdout=pipe, text=True, bufsize=1) as server:
        assert server.stdout is not None
        receive = server.stdout.readline
        address = receive().strip()

        def cpu() -> float:
            print(file=server.stdin, flush=True)
            return float(receive())

        idle_from, idle_since = cpu(), time.monotonic()
        time.sleep(IDLE_SECONDS)
        idle_rate = (cpu() - idle_from) / (time.monotonic() - idle_since)
        print(f"The idle server needs {1000 * idle_rate:.1f} ms each second, which is subtracted.")

        def cpu_for_work() -> float:
            return cpu() - idle_rate * time.monotonic()

        measure = watch if options.part == "watch" else keep
        print("CPU time of the server:", trio.run(measure, address, cpu_for_work, options))


if __name__ == "__main__":
    main(sys.argv[1:])
