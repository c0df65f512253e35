"""Measures how soon blocking queries and subscribers see a change.

The load generator takes all timestamps from its own clock. It calls the agents over their sockets,
and always writes to one agent and waits on another.
"""

from __future__ import annotations

import os
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack

import trio
from attrs import evolve

import catalog
from benchmarks.registry.cluster import Agent, Registry
from benchmarks.registry.http import Browser, Request
from catalog import Client, ReadOptions, Service
from catalog.lowlevel import Lookups
from catalog.parts import Keys

PAUSE_SECONDS = 0.02
"""The pause between two changes, in which the blocking queries are sent again."""
CALLS_PER_CONNECTION = 500
"""The limit on concurrent calls per connection, to simulate many clients."""
WEB = Service("web", port=8080, tags=("blue",))


async def registrations(registry: Registry, runs: int) -> list[float]:
    """Time how soon a registration is visible at another agent, in milliseconds."""
    writing, reading = registry.clients
    taken = []
    async with (
        catalog.connect(writing.address) as writer,
        catalog.connect(reading.address) as reader,
    ):
        for number in range(runs):
            service = Service("seen", id=f"seen-{number}", port=1 + number)
            begun = time.perf_counter()
            await writer.register(service)
            while service.id not in {i.service.id for i in (await reader.lookup("seen")).instances}:
                pass
            taken.append((time.perf_counter() - begun) * 1e3)
            await writer.deregister(service.id)
    return taken


async def wakes_of_keys(registry: Registry, runs: int) -> list[float]:
    """Time how soon a write wakes a blocking query at another agent, in milliseconds."""
    writing, reading = registry.clients
    async with (
        catalog.connect(writing.address) as writer,
        catalog.connect(reading.address) as reader,
    ):
        index = await writer.put("wake", b"first")

        async def change() -> None:
            await writer.put("wake", b"%d" % index)  # an unchanged value wakes no query

        async def wait() -> None:
            nonlocal index
            index = (
                await reader.query(ReadOptions(after=index, wait=60.0), Keys.get, "wake")
            ).index

        return [await woken(change, wait) for _ in range(runs)]


async def wakes_by_http(registry: Registry, runs: int) -> list[float]:
    """Do the same as `wakes_of_keys`, but through Consul's HTTP API."""
    writer, reader = (Browser(agent.http) for agent in registry.clients)
    first = await writer.ask(Request("PUT", "/v1/kv/wake", b"first"))
    assert first.status == 200
    index = (await reader.ask(Request("GET", "/v1/kv/wake"))).headers["x-consul-index"]

    async def change() -> None:
        assert (await writer.ask(Request("PUT", "/v1/kv/wake", index.encode()))).status == 200

    async def wait() -> None:
        nonlocal index
        answer = await reader.ask(Request("GET", f"/v1/kv/wake?index={index}&wait=60s"))
        assert answer.status == 200
        index = answer.headers["x-consul-index"]

    taken = [await woken(change, wait) for _ in range(runs)]
    await writer.close()
    await reader.close()
    return taken


async def wakes_of_services(registry: Registry, runs: int) -> list[float]:
    """Time how soon a change wakes a health query at another agent, in milliseconds."""
    writing, reading = registry.clients
    async with (
        catalog.connect(writing.address) as writer,
        catalog.connect(reading.address) as reader,
    ):
        await writer.register(WEB)
        index, port = (await reader.lookup("web")).index, WEB.port

        async def change() -> None:
            nonlocal port
            port += 1
            await writer.register(evolve(WEB, port=port))

        async def wait() -> None:
            nonlocal index
            index = (
                await reader.call(Lookups.lookup, "web", ReadOptions(after=index, wait=60.0))
            ).index

        taken = [await woken(change, wait) for _ in range(runs)]
        await writer.deregister(WEB.id)
    return taken


async def woken(
    change: Callable[[], Awaitable[None]], wait: Callable[[], Awaitable[None]]
) -> float:
    """Return the milliseconds from the start of a change until a waiting query returns."""
    ended = 0.0

    async def waiting() -> None:
        nonlocal ended
        await wait()
        ended = time.perf_counter()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(waiting)
        await trio.sleep(PAUSE_SECONDS)
        assert not ended, "it waits for the change"
        begun = time.perf_counter()
        await change()
    return (ended - begun) * 1e3


async def sleepers(
    registry: Registry, count: int, *, writes: int, seconds: float
) -> dict[str, float]:
    """Measure the cost of many idle blocking queries at one server.

    It compares the servers' CPU time with and without these queries, both idle and under writes,
    and counts the queries that were woken.
    """
    host = registry.followers[0]
    async with AsyncExitStack() as stack:
        writer = await stack.enter_async_context(catalog.connect(registry.clients[0].address))
        await stir(writer, writes)
        before = await costs(registry, writer, writes=writes, seconds=seconds)
        memory = host.memory()
        nursery = await stack.enter_async_context(trio.open_nursery())
        woken = asleep = 0

        async def sleep(client: Client, number: int) -> None:
            nonlocal woken, asleep

            async def read(options: ReadOptions) -> int:
                if number % 2:
                    return (await client.query(options, Keys.get, f"idle/{number}")).index
                return (await client.call(Lookups.lookup, f"idle-{number}", options)).index

            index = await read(ReadOptions())
            asleep += 1
            await read(ReadOptions(after=index))
            woken += 1

        for start in range(0, count, CALLS_PER_CONNECTION):
            client = await stack.enter_async_context(catalog.connect(host.address))
            for number in range(start, min(count, start + CALLS_PER_CONNECTION)):
                nursery.start_soon(sleep, client, number)
            while asleep < min(count, start + CALLS_PER_CONNECTION):  # noqa: ASYNC110
                await trio.sleep(0.01)
        await trio.sleep(1.0)
        after = await costs(registry, writer, writes=writes, seconds=seconds)
        memory = host.memory() - memory
        result = {"asleep": asleep, "woken": woken, "kilobytes": memory * 1e3 / count}
        nursery.cancel_scope.cancel()
    return result | {
        "rest_before": before[0],
        "rest_after": after[0],
        "write_before": before[1],
        "write_after": after[1],
    }


async def costs(
    registry: Registry, writer: Client, *, writes: int, seconds: float
) -> tuple[float, float]:
    """Return the servers' idle share of one core, and their CPU milliseconds per write."""
    begun = registry.cpu()
    await trio.sleep(seconds)
    rest = (registry.cpu() - begun) / seconds
    began, begun = time.perf_counter(), registry.cpu()
    await stir(writer, writes)
    spent = registry.cpu() - begun - rest * (time.perf_counter() - began)
    return rest, spent * 1e3 / writes


async def stir(writer: Client, writes: int) -> None:
    """Write keys that no query watches, one after another."""
    for number in range(writes):
        await writer.put(f"busy/{number % 100}", os.urandom(16))


async def crowd(registry: Registry, count: int, runs: int) -> list[float]:
    """Return the worst time in seconds until all subscribers have received a change."""
    taken = []
    async with AsyncExitStack() as stack:
        writer = await stack.enter_async_context(catalog.connect(registry.clients[0].address))
        await writer.register(WEB)
        nursery = await stack.enter_async_context(trio.open_nursery())
        seen: dict[int, int] = {}
        ports = [WEB.port + run for run in range(runs + 1)]

        async def subscribe(client: Client, number: int) -> None:
            async with client.subscribe("web") as web:
                async for _ in web:
                    for instance in web.view.instances:
                        seen[number] = instance.service.port

        for clients in await connections(registry.servers, count, stack):
            for number, client in clients:
                nursery.start_soon(subscribe, client, number)
        with trio.fail_after(300.0):
            for port in ports:
                begun = time.perf_counter()
                await writer.register(evolve(WEB, port=port))
                while len(seen) < count or any(seen_port != port for seen_port in seen.values()):  # noqa: ASYNC110
                    await trio.sleep(0.005)
                taken.append(time.perf_counter() - begun)
                await trio.sleep(0.1)
        await writer.deregister(WEB.id)
        nursery.cancel_scope.cancel()
    return taken[1:]  # subscribers are still connecting in the first round


async def connections(
    servers: Sequence[Agent], count: int, stack: AsyncExitStack
) -> list[list[tuple[int, Client]]]:
    """Spread the callers over the servers, and open their connections."""
    shares: list[list[tuple[int, Client]]] = []
    for place, server in enumerate(servers):
        numbers = range(place, count, len(servers))
        share: list[tuple[int, Client]] = []
        for start in range(0, len(numbers), CALLS_PER_CONNECTION):
            client = await stack.enter_async_context(catalog.connect(server.address))
            share += [(number, client) for number in numbers[start : start + CALLS_PER_CONNECTION]]
        shares.append(share)
    return shares
