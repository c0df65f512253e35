"""The load generator of the `network` benchmark, which is the same for every system.

It executes the commands `lead`, `arrive` and `watch`; see `quorum._cli.bench_harness.cluster` for
the protocol. All hosts share one monotonic clock, so their times can be compared.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing
from dataclasses import replace
from functools import partial
from random import Random
from selectors import SelectSelector
from time import monotonic
from typing import Protocol, TypeAlias

from benchmarks.raft.orders import ORDER, Order
from quorum._cli.bench_harness.load import orders, say

KEY = "order"


class Handle(Protocol):
    """A client of one system, or its embedded server."""

    async def write(self, order: Order) -> None:
        """Set `KEY`."""

    async def read(self, *, stale: bool) -> Order | None:
        """Get `KEY`, linearizably unless `stale`."""

    def watch(self) -> AsyncGenerator[Order | None, None]:
        """Yield once when the watch is established, and then the new values of `KEY`."""

    async def hand_over(self, name: str) -> bool:
        """If this server leads, transfer leadership to `name`. Return whether it is that leader."""


Open: TypeAlias = Callable[[str], AbstractAsyncContextManager[Handle]]


def run(open_handle: Open, local: str) -> None:
    """Execute commands until the input ends. `local` is the address of this machine's server."""
    # With epoll, each call would start up to a millisecond late.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(SelectSelector())) as runner:
        runner.run(obey(open_handle, local))


async def obey(open_handle: Open, local: str) -> None:
    async with AsyncExitStack() as stack:
        handles = {local: await stack.enter_async_context(open_handle(local))}
        async for command in orders():
            address = command.get("server", local)
            if address not in handles:
                handles[address] = await stack.enter_async_context(open_handle(address))
            handle = handles[address]
            match command:
                case {"cmd": "lead", "name": name}:
                    say(ev="lead", done=await handle.hand_over(name))
                case {"cmd": "watch", "count": count}:
                    say(ev="watch", ended=await observe(handle, count))
                case {"cmd": "arrive", "call": call, "schedule": schedule}:
                    await handle.read(stale=False)  # so that connecting is not measured
                    request = partial(perform, call, handle, partial(open_handle, address))
                    say(ev="arrive", **await arrive(request, **schedule))


async def perform(
    call: str,
    handle: Handle,
    open_client: Callable[[], AbstractAsyncContextManager[Handle]],
    number: int,
) -> float:
    """Make one call, and return when it was answered."""
    if call == "first write":
        async with open_client() as client:
            await client.write(ORDER)
            return monotonic()
    if call == "write":
        await handle.write(replace(ORDER, count=number))
    else:
        await handle.read(stale=call == "stale read")
    return monotonic()


async def arrive(
    request: Callable[[int], Awaitable[float]], *, count: int, rate: float, seed: int
) -> dict[str, list[float]]:
    """Start requests as a Poisson process, and return when each was `due` and when it `ended`.

    No request waits for an earlier one, so a stall counts against every request that it delays.
    """
    random, next_at = Random(seed), monotonic()
    due, tasks = [], []
    for number in range(count):
        next_at += random.expovariate(rate)
        await asyncio.sleep(next_at - monotonic())
        due.append(next_at)
        tasks.append(asyncio.ensure_future(request(number)))
    return {"due": due, "ended": await asyncio.gather(*tasks)}


async def observe(handle: Handle, count: int) -> list[float]:
    """Return when a watch first showed each of `count` numbered writes, or a later one."""
    await handle.write(replace(ORDER, count=-1))  # so that the first numbered write is a change
    seen: list[float] = []
    async with aclosing(handle.watch()) as values:
        await anext(values)
        say(ev="watching")
        while len(seen) < count:
            order = await anext(values)
            assert order is not None
            seen += [monotonic()] * (order.count + 1 - len(seen))
    return seen
