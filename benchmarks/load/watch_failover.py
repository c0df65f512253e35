"""Kill the leader under many watches, or under the subscriptions of many agents.

It measures the longest pause of writes, and the time until all watches are connected again. Then it
changes all watched data, and counts the watches that miss the change. All clients share this
process, which can be the bottleneck: the 50 agents of `--registry` need a minute of its CPU time.
"""

from __future__ import annotations

import argparse
from contextlib import nullcontext, suppress
from typing import Any, Final

import trio

import catalog
import quorum
from benchmarks.load.fleet import Fleet, Orders, Shop, fleet_parser, run_with_fleet
from benchmarks.show import finish
from quorumkit._tasks.nursery import background_tasks

PATIENCE_SECONDS: Final = 90.0
CALM_WRITES: Final = 10
"""The fleet has recovered when this many writes in a row find all watches connected."""
CHANGE: Final = "after-the-failover"
COLUMNS: Final = {
    "watches": "watches",
    "pause": "longest pause of writes, s",
    "recovery": "until all are back, s",
    "cpu": "servers' CPU time, s",
    "disconnected": "still disconnected",
    "missed": "missed a change",
}


class Watchers:
    """The watches of all clients."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self.watches: list[Any] = []
        self.unchanged: set[Any] = set()

    async def publish(self, client: Any, name: str, instance: str) -> None:
        """Change the data that the watches of this name read."""
        if self._fleet.is_registry:
            await client.register(catalog.Service(name, id=f"{name}-{instance}"))
        else:
            await client.do(Shop.add_route, name, instance)

    async def follow(self, client: Any, name: str, task_status: trio.TaskStatus[None]) -> None:
        """Run one watch."""
        if self._fleet.is_registry:
            opening = client.subscribe(name)
        else:
            opening = nullcontext(client.watch(Shop.route, name))
        async with opening as watch:
            await anext(watch)
            self.watches.append(watch)
            self.unchanged.add(watch)
            task_status.started()
            async for result in watch:
                if CHANGE in repr(result):
                    self.unchanged.discard(watch)

    async def settle(self, writer: Any) -> float:
        """Write until all watches are connected, and return the longest pause between writes."""
        written_at, pause, calm_writes = trio.current_time(), 0.0, 0
        with trio.move_on_after(PATIENCE_SECONDS):
            while calm_writes < CALM_WRITES:
                await trio.sleep(0.25)
                with suppress(quorum.QuorumError):
                    await self._fleet.orders(writer).do(Orders.place, 0)
                    pause = max(pause, trio.current_time() - written_at)
                    written_at = trio.current_time()
                    is_calm = all(watch.connected for watch in self.watches)
                    calm_writes = calm_writes + 1 if is_calm else 0
        return max(pause, trio.current_time() - written_at)


async def measure(fleet: Fleet, options: argparse.Namespace) -> dict[str, Any]:
    """Open the watches, kill the leader, and change the data."""
    watchers, names = Watchers(fleet), [f"service-{number}" for number in range(options.watches)]
    writer, *clients = [await fleet.add_client(number) for number in range(options.clients + 1)]
    async with trio.open_nursery() as nursery:
        for number in range(options.instances):
            client, name = clients[number % len(clients)], names[number % len(names)]
            nursery.start_soon(watchers.publish, client, name, str(number))
    async with background_tasks() as followers:
        for client in clients:
            async with trio.open_nursery() as nursery:
                for name in names:
                    nursery.start_soon(followers.start, watchers.follow, client, name)
        await watchers.settle(writer)
        fleet.servers.pop((await fleet.leader())[0]).process.kill()
        killed_at, cpu_before = trio.current_time(), fleet.cpu()
        row = {
            "watches": len(watchers.watches),
            "pause": await watchers.settle(writer),
            "recovery": trio.current_time() - killed_at,
            "cpu": fleet.cpu() - cpu_before,
            "disconnected": sum(not watch.connected for watch in watchers.watches),
        }
        with trio.move_on_after(PATIENCE_SECONDS):
            for name in names:
                await watchers.publish(writer, name, CHANGE)
            while watchers.unchanged:  # noqa: ASYNC110 - simpler than an event
                await trio.sleep(0.1)
    return row | {"missed": len(watchers.unchanged)}


def main(argv: list[str] | None = None) -> None:
    parser = fleet_parser(__doc__, clients=50)
    parser.add_argument("--watches", type=int, default=100, help="per client")
    parser.add_argument("--instances", type=int, default=500, help="of all services together")
    options = parser.parse_args(argv)
    if options.quick:
        options.clients = options.watches = options.instances = 3
    finish("watch_failover", [run_with_fleet(measure, options)], COLUMNS, options)
