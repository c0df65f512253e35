"""Measures the load balancer's overhead, and compares latency and failures with round robin.

    python -m benchmarks balancer [--quick] [--json]

Five instances run in another process. To measure overhead, they respond immediately, and this
process's CPU time is compared with direct requests. To measure latency, four instances take 10 ms
and one takes 100 ms. Latency is measured with one caller, and with eight that compete for this
process's event loop.

The failures are counted in a simulation; see `benchmarks.registry.balancer_simulation`.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import socket
import statistics
import time
from contextlib import suppress

import httpx

from benchmarks.registry.balancer_simulation import SCENARIOS, simulate
from benchmarks.show import finish, parser_for
from catalog import AgentConfig, Service, blocking
from catalog_balancer import BalancerConfig, Balancers
from catalog_balancer.httpx import AsyncTransport, Transport

DELAYS = (0.1, 0.01, 0.01, 0.01, 0.01)
CALLERS = (1, 8)
COLUMNS = {
    "figure": "figure",
    "ours": "balancer",
    "beside": "compared with",
    "theirs": "its figure",
    "ratio": "ratio",
}


def provide(listeners: list[socket.socket]) -> None:
    async def serve(listener: socket.socket, delay: float) -> None:
        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    if b"/slow" in await reader.readuntil(b"\r\n\r\n"):
                        await asyncio.sleep(delay)
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
            writer.close()

        await (await asyncio.start_server(answer, sock=listener)).serve_forever()

    async def serve_all() -> None:
        await asyncio.gather(*map(serve, listeners, DELAYS))

    asyncio.run(serve_all())


def cpu_seconds(client: httpx.Client, urls: list[str], count: int) -> float:
    began = time.process_time()
    for number in range(count):
        client.get(urls[number % len(urls)]).raise_for_status()
    return (time.process_time() - began) / count


def cost(agent: str, ports: list[int], rounds: int, count: int) -> dict[str, float]:
    """Return the medians of alternating rounds; both clients keep five connections."""
    urls = [f"http://127.0.0.1:{port}/" for port in ports]
    with (
        Balancers(agent) as balancers,
        httpx.Client(transport=Transport(balancers)) as balanced,
        httpx.Client(transport=httpx.HTTPTransport()) as direct,
    ):
        pairs = [
            (cpu_seconds(balanced, ["http://web/"], count), cpu_seconds(direct, urls, count))
            for _ in range(rounds)
        ]
    ours, theirs = map(statistics.median, zip(*pairs, strict=True))
    return {"balanced_us": 1e6 * ours, "direct_us": 1e6 * theirs}


async def mean_latency(agent: str, config: BalancerConfig, callers: int, count: int) -> float:
    latencies: list[float] = []

    async def call() -> None:
        for _ in range(count):
            began = time.perf_counter()
            (await client.get("http://web/slow")).raise_for_status()
            latencies.append(time.perf_counter() - began)

    with Balancers(agent, config=config) as balancers:
        async with httpx.AsyncClient(transport=AsyncTransport(balancers)) as client:
            await client.get("http://web/")
            await asyncio.gather(*(call() for _ in range(callers)))
    return 1e3 * statistics.mean(latencies)


def measure(*, quick: bool) -> dict[str, float]:
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in DELAYS]
    ports = [listener.getsockname()[1] for listener in listeners]
    context = multiprocessing.get_context("spawn")
    context.Process(target=provide, args=[listeners], daemon=True).start()
    for listener in listeners:
        listener.close()
    with blocking.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent:
        for port in ports:
            agent.register(Service("web", id=f"web-{port}", port=port))
        found = cost(agent.address, ports, *((1, 20) if quick else (15, 300)))
        for callers in CALLERS:
            ours, theirs = (
                asyncio.run(mean_latency(agent.address, config, callers, 5 if quick else 150))
                for config in (BalancerConfig(), BalancerConfig(policy="round_robin"))
            )
            found[f"least_loaded_ms_{callers}"], found[f"round_robin_ms_{callers}"] = ours, theirs
    return found


def summary(found: dict[str, float]) -> list[dict[str, object]]:
    """Return a row for the cost, and one for the latency with each number of callers."""
    pairs = [("CPU µs per request", "a direct request", found["balanced_us"], found["direct_us"])]
    for callers in CALLERS:
        ours, theirs = found[f"least_loaded_ms_{callers}"], found[f"round_robin_ms_{callers}"]
        pairs.append((f"mean latency in ms, {callers} at a time", "round robin", ours, theirs))
    return [
        {"figure": figure, "ours": ours, "beside": beside, "theirs": theirs, "ratio": ours / theirs}
        for figure, beside, ours, theirs in pairs
    ]


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    options = parser_for(__doc__).parse_args(argv)
    rows = summary(measure(quick=options.quick))
    for name in list(SCENARIOS)[: 1 if options.quick else None]:
        failed = simulate(name)
        ours, theirs = failed["least_loaded"], failed["plain"]
        rows.append(
            {
                "figure": f"failed of {failed['requests']:,}: {name}",
                "ours": ours,
                "beside": "plain round robin",
                "theirs": theirs,
                "ratio": ours / theirs if theirs else None,
            }
        )
    finish("balancer", rows, COLUMNS, options)
