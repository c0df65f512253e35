"""Offer three servers more calls than they can answer, and count the outcomes.

Each call computes for 2 ms. The capacity is measured with 32 callers. Then calls arrive on their
own schedule, as web requests do, while one of the busy clients holds a lock. Nobody retries.
Goodput is the rate of successes in the second half of that time, as a share of the capacity.
"""

from __future__ import annotations

import argparse
import time
from collections import Counter
from itertools import cycle
from typing import Any, Final

import trio

import quorum
from benchmarks.load.fleet import Fleet, Orders, fleet_parser, run_with_fleet
from benchmarks.show import finish

CALL_SECONDS: Final = 0.002
CALLERS: Final = 32
COLUMNS: Final = {
    "capacity": "capacity, calls/s",
    "goodput": "goodput",
    "succeeded": "succeeded",
    "Overloaded": "Overloaded",
    "Indeterminate": "Indeterminate",
    "failed": "other errors",
    "applied": "writes applied",
    "locks_lost": "locks lost",
    "elections": "elections",
}


class Callers:
    """Makes calls through all clients in turn, and counts their outcomes."""

    def __init__(self, handles: list[Any], *, reads: bool) -> None:
        self.outcomes: Counter[str] = Counter()
        self._handles, self._reads = cycle(handles), reads
        started_at = time.process_time()
        sum(range(sample := 5_000_000))
        self._work = int(sample * CALL_SECONDS / (time.process_time() - started_at))

    async def call(self) -> None:
        """Make one call."""
        orders, work, outcome = next(self._handles), self._work, "succeeded"
        try:
            await (
                orders.read(Orders.count, work) if self._reads else orders.do(Orders.place, work)
            )
        except quorum.QuorumError as error:
            outcome = type(error).__name__ if type(error).__name__ in COLUMNS else "failed"
        self.outcomes[outcome] += 1

    async def call_until(self, end: float) -> None:
        """Make one call after the other."""
        while trio.current_time() < end:
            await self.call()

    async def arrive(self, rate: float, seconds: float) -> None:
        """Start calls at this rate, and wait for their outcomes."""
        started_at, count = trio.current_time(), 0
        async with trio.open_nursery() as nursery:
            while (elapsed := trio.current_time() - started_at) < seconds:
                while count < rate * elapsed:
                    nursery.start_soon(self.call)
                    count += 1
                await trio.sleep(0.02)

    async def success_rate(self, seconds: float) -> float:
        """Wait, and return the successes per second in the second half of that time."""
        await trio.sleep(seconds / 2)
        before = self.outcomes["succeeded"]
        await trio.sleep(seconds / 2)
        return (self.outcomes["succeeded"] - before) / (seconds / 2)


async def measure(fleet: Fleet, options: argparse.Namespace) -> dict[str, Any]:
    """Measure the capacity, and then exceed it."""
    clients = [await fleet.add_client(number) for number in range(options.clients)]
    orders = fleet.orders(clients[0])
    callers = Callers(list(map(fleet.orders, clients)), reads=options.reads)

    async def hold_lock(task_status: trio.TaskStatus[None]) -> None:
        try:
            async with fleet.lock(clients[0]):
                task_status.started()
                await trio.sleep_forever()
        except quorum.QuorumError:
            callers.outcomes["locks_lost"] += 1

    async with trio.open_nursery() as nursery:
        for _ in range(CALLERS):
            nursery.start_soon(callers.call_until, trio.current_time() + options.seconds / 4)
        capacity = max(1.0, await callers.success_rate(options.seconds / 4))
    callers.outcomes.clear()
    (_, term), placed = await fleet.leader(), await orders.read(Orders.count, 0)
    async with trio.open_nursery() as holder:
        await holder.start(hold_lock)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(callers.arrive, options.factor * capacity, options.seconds)
            goodput = await callers.success_rate(options.seconds) / capacity
        holder.cancel_scope.cancel()
    return {name: callers.outcomes[name] for name in COLUMNS} | {
        "capacity": capacity,
        "goodput": goodput,
        "applied": await orders.read(Orders.count, 0) - placed,
        "elections": (await fleet.leader())[1] - term,
    }


def main(argv: list[str] | None = None) -> None:
    parser = fleet_parser(__doc__, clients=8)
    parser.add_argument("--reads", action="store_true", help="reads instead of writes")
    parser.add_argument("--factor", type=float, default=2, help="the load, times the capacity")
    parser.add_argument("--seconds", type=float, default=40)
    options = parser.parse_args(argv)
    if options.quick:
        options.clients, options.seconds = 2, 1
    finish("overload", [run_with_fleet(measure, options)], COLUMNS, options)
