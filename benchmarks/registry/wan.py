"""Measures requests between two data centres, with a delay simulated in user space.

    python -m benchmarks wan [--delay MS] [--runs N] [--kills N] [--seconds S] [--quick] [--json]

Each data centre has three servers and a client agent, all on loopback. A relay in the load
generator delays the traffic between them. `forwarding` measures the overhead of a forwarded request
beyond a local request plus a bare round trip. `failover` measures how soon a prepared query returns
remote providers after the local ones were killed. `rest` measures the WAN traffic of an idle
server.
"""

from __future__ import annotations

import argparse
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from statistics import median
from uuid import uuid4

import trio

import catalog
from benchmarks.registry.overview import COLUMNS, Rows, row
from benchmarks.show import finish, parser_for
from catalog._cluster.config.addresses import parse_address
from catalog_agent.demo.datacenter import Datacenter, start_datacenters
from catalog_agent.demo.processes import Supervisor
from catalog_agent.demo.relay import Link, Relay
from catalog_agent.demo.scene import Scene
from catalog_agent.features.queries import (
    Failover,
    PreparedQuery,
    Queries,
    QueryExecution,
    QueryService,
)
from catalog_agent.registry import AgentRegistry
from quorum._cli.bench_harness.show import Progress

NOTE = "bounds are upper limits; the delay is the same in both directions, without jitter and loss"
START_SECONDS = 180.0
LOOK_SECONDS = 0.01
OVERHEAD_MS = 5.0
REST_BYTES = 100.0
FAILOVER_SECONDS = 1.0
"""The bound: half a second for the check interval, and half a second for everything else."""


@asynccontextmanager
async def open_datacenters(delay: float) -> AsyncIterator[tuple[Relay, Datacenter, Datacenter]]:
    """Start two data centres that know each other; on exit they are killed and removed."""
    supervisor = Supervisor.open(None)
    try:
        async with trio.open_nursery() as nursery:
            links = {ends: Link(delay) for ends in (("dc1", "dc2"), ("dc2", "dc1"))}
            relay = Relay(nursery, links)
            with trio.fail_after(START_SECONDS):
                here, there = await start_datacenters(supervisor, Scene(), relay, count=2, size=3)
                nursery.start_soon(supervisor.watch)
                for place in (here, there):
                    await place.wait_joined(2)
            yield relay, here, there
            nursery.cancel_scope.cancel()
    finally:
        supervisor.close()


async def forwarding(here: Datacenter, there: Datacenter, runs: int) -> Rows:
    """Compare remote reads and writes with local ones plus a bare round trip."""
    async with (
        bare_connection(here, there) as echo,
        catalog.connect(next(iter(here.cluster.servers.values())).address) as near,
        catalog.connect(next(iter(there.cluster.servers.values())).address) as far,
    ):
        elsewhere = near.at(there.name)
        await elsewhere.put("benchmark", b"0")
        asked: dict[str, Callable[[], Awaitable[object]]] = {
            "trip": echo,
            "read there": lambda: far.get("benchmark"),
            "read": lambda: elsewhere.get("benchmark"),
            "write there": lambda: far.put("benchmark", b"1"),
            "write": lambda: elsewhere.put("benchmark", b"1"),
        }
        times: dict[str, list[float]] = {name: [] for name in asked}
        for _ in range(runs):
            for name, ask in asked.items():  # side by side: what disturbs one disturbs all
                began = trio.current_time()
                await ask()
                times[name].append((trio.current_time() - began) * 1000)
    middle = {name: median(taken) for name, taken in times.items()}
    rows = [row("round trip through the relay, p50", middle["trip"], "ms")]
    for name in ("read", "write"):
        local = middle[f"{name} there"]
        more = f"{middle[name]:.1f}, of which {local:.1f} there"
        over = middle[name] - local - middle["trip"]
        rows.append(row(f"{name} elsewhere: beyond that", over, "ms", OVERHEAD_MS, more))
    return rows


@asynccontextmanager
async def bare_connection(
    here: Datacenter, there: Datacenter
) -> AsyncIterator[Callable[[], Awaitable[object]]]:
    """Yield a function that makes a one-byte round trip to the other data centre."""
    bind, gate = await there.site.publish(callers=here.site.number)
    host, port = parse_address(bind)

    async def answer(stream: trio.SocketStream) -> None:
        async for data in stream:
            await stream.send_all(data)

    async with trio.open_nursery() as nursery:
        await nursery.start(partial(trio.serve_tcp, answer, port, host=host))
        stream = await trio.open_tcp_stream(*parse_address(gate))

        async def echo() -> None:
            await stream.send_all(b"x")
            await stream.receive_some()

        await echo()
        yield echo
        await stream.aclose()
        nursery.cancel_scope.cancel()


async def failover(here: Datacenter, there: Datacenter, runs: int) -> Rows:
    """Kill and restart the only local provider several times."""
    for place in (here, there):
        await place.offer(1)
        await place.wait_offered()
    service = QueryService("words", Failover(datacenters=[there.name]))
    async with catalog.connect(here.address, AgentRegistry) as client:
        await client.do(Queries.set, PreparedQuery(str(uuid4()), service, "words"))
    gone, back = [], []
    for _ in range(runs):
        here.kill_providers()
        gone.append(await until_given(here, there))
        await here.offer(1)
        back.append(await until_given(here, here))
    return [
        row(
            "failover to remote providers, worst",
            max(gone),
            "s",
            FAILOVER_SECONDS,
            f"p50 {median(gone):.2f}",
        ),
        row(
            "... and back to local providers, worst",
            max(back),
            "s",
            None,
            f"p50 {median(back):.2f}",
        ),
    ]


async def until_given(asked: Datacenter, owner: Datacenter) -> float:
    """Ask until a query gives the providers of one data centre; return how many seconds it took."""
    began = trio.current_time()
    async with catalog.connect(asked.address) as client:
        while trio.current_time() < began + START_SECONDS:
            found = (await client.call(QueryExecution.execute, "words")).value
            if found and {instance.service.id for instance in found.instances} == owner.offers:
                return trio.current_time() - began
            await trio.sleep(LOOK_SECONDS)
    raise SystemExit(f"no provider of {owner.name} was given within {START_SECONDS:.0f} s")


async def rest(relay: Relay, here: Datacenter, there: Datacenter, seconds: float) -> Rows:
    """Measure the WAN traffic of idle servers."""
    servers = here.site.servers + there.site.servers
    gates = [gate for gate in relay.gates.values() if gate.address in servers]
    before = sum(gate.traffic for gate in gates), sum(gate.packets for gate in gates)
    await trio.sleep(seconds)
    traffic = (sum(gate.traffic for gate in gates) - before[0]) / len(gates) / seconds
    packets = (sum(gate.packets for gate in gates) - before[1]) / len(gates) / seconds
    return [row("sent by a server at rest", traffic, "B/s", REST_BYTES, f"{packets:.1f} packets/s")]


async def measure(options: argparse.Namespace, progress: Progress) -> Rows:
    """Run all measurements on the same two data centres."""
    runs, kills, seconds = options.runs, options.kills, options.seconds
    if options.quick:
        runs, kills, seconds = 5, 1, 1.0
    progress.step("start")
    async with open_datacenters(options.delay / 1000) as (relay, here, there):
        progress.step("forwarding")
        rows = await forwarding(here, there, runs)
        progress.step("failover")
        rows += await failover(here, there, kills)
        progress.step("rest")
        return rows + await rest(relay, here, there, seconds)


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    parser = parser_for(__doc__)
    parser.add_argument("--delay", type=float, default=40.0, metavar="MS", help="one-way delay")
    parser.add_argument("--runs", type=int, default=100, help="samples for each latency")
    parser.add_argument("--kills", type=int, default=10, help="number of failover trials")
    parser.add_argument("--seconds", type=float, default=60.0, help="idle seconds to measure")
    options = parser.parse_args(argv)
    progress = Progress(4)
    rows = trio.run(measure, options, progress)
    progress.close()
    finish("wan", rows, COLUMNS, options, note=NOTE)


if __name__ == "__main__":
    main()
