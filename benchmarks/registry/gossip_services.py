"""Measures the convergence time and traffic of gossip-replicated services in real processes.

    python -m benchmarks gossip_services [--agents 50] [--rate 50] [--seconds 10] [--json] [--quick]

Each process is a serverless `catalog` agent with five instances. A change re-registers an instance
with a different port, and has converged once every agent has received it. Traffic is read from the
loopback interface's counters, headers included, so run this in its own network namespace
(`unshare -n`).
"""

from __future__ import annotations

import argparse
import gc
import json
import logging
import multiprocessing
import signal
import time
from collections.abc import Sequence
from itertools import count
from multiprocessing.connection import Connection
from statistics import median
from typing import Any

import trio

import rumor
from benchmarks.gossip.membership import loopback
from catalog import Agent, AgentConfig, Service, TtlCheck, open_catalog
from catalog._agent.gossip_services.records import Published

INSTANCES = 5
TIMEOUT = 60.0


def service(number: int, port: int) -> Service:
    """Return an instance with two tags and one check."""
    return Service("web", f"web-{number}", port=port, tags=["v1", "blue"], checks=[TtlCheck(3600)])


async def serve(name: str, join: list[str], pipe: Connection) -> None:
    """Run one agent. A pair from the pipe is a change; `None` asks for the agent's state."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the fork has inherited the parent's handler
    last = 0.0

    async def observe(agent: Agent) -> None:
        nonlocal last
        async with agent.node.gossip.subscribe() as events:
            async for event in events:
                if isinstance(event, rumor.RecordChanged):
                    last = time.monotonic()

    config = AgentConfig(name, serverless=True, bind="127.0.0.1:0", join=join)
    async with open_catalog(config) as agent, trio.open_nursery() as nursery:
        nursery.start_soon(observe, agent)
        pipe.send(agent.address)
        while True:
            await trio.lowlevel.wait_readable(pipe.fileno())
            if (change := pipe.recv()) is not None:
                await agent.register(service(*change))
            else:
                found = (await agent.lookup("web", healthy=False)).instances
                pipe.send((sum(instance.service.port for instance in found), last))


class Cluster:
    """The processes, and the port of each instance; each change raises the sum of the ports."""

    def __init__(self, size: int) -> None:
        self.pipes: list[Connection] = []
        self.ports: dict[tuple[int, int], int] = {}
        self._changes = count()
        context, join = multiprocessing.get_context("fork"), list[str]()
        for number in range(size):
            near, far = context.Pipe()
            arguments = serve, f"agent-{number}", join[:1], far
            context.Process(target=trio.run, args=arguments, daemon=True).start()
            far.close()
            join.append(near.recv())
            self.pipes.append(near)

    def change(self, changes: int, rate: float) -> float:
        """Change the instances in turn; return the time of the last change."""
        began = time.monotonic()
        for step in range(changes):
            time.sleep(max(0.0, began + step / rate - time.monotonic()))
            number, sent = next(self._changes), time.monotonic()
            turn, agent = divmod(number, len(self.pipes))
            self.ports[agent, turn % INSTANCES] = 1024 + number
            self.pipes[agent].send((turn % INSTANCES, 1024 + number))
        return sent

    def converged(self, since: float) -> float:
        """Wait until all agents find all instances; return when the last one got them."""
        while time.monotonic() < since + TIMEOUT:
            time.sleep(0.5)
            for pipe in self.pipes:
                pipe.send(None)
            sums, times = zip(*(pipe.recv() for pipe in self.pipes), strict=True)
            if set(sums) == {sum(self.ports.values())}:
                return float(max(times)) - since
        raise TimeoutError("the agents did not converge")


def measure(size: int, rate: float, seconds: float) -> dict[str, Any]:
    """Measure single changes, an idle cluster, and a steady load."""
    cluster = Cluster(size)
    cluster.converged(cluster.change(size * INSTANCES, rate))
    single = [cluster.converged(cluster.change(1, rate)) for _ in range(1 + int(seconds))]
    time.sleep(seconds / 2)
    _, before = loopback()
    time.sleep(seconds)
    _, idle = loopback()
    last = cluster.change(int(rate * seconds), rate)
    _, loaded = loopback()
    return {
        "one change: converged after s, median": median(single),
        "one change: converged after s, slowest": max(single),
        "idle: bytes/agent/s": (idle - before) / size / seconds,
        f"{rate:g} changes/s: bytes/agent/s": (loaded - idle) / size / seconds,
        f"{rate:g} changes/s: converged after the last, s": cluster.converged(last),
    }


def main(arguments: Sequence[str]) -> None:
    """Measure, and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agents", type=int, default=50)
    parser.add_argument("--rate", type=float, default=50, help="changes per second")
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args(arguments)
    logging.disable()
    Published.decode(Published(service(0, 0)).encode())  # the children share the codec
    gc.freeze()
    size, seconds = (2, 0.1) if options.quick else (options.agents, options.seconds)
    rows = measure(size, options.rate, seconds)
    lines = (f"{name:<46}{value:10.2f}" for name, value in rows.items())
    print(json.dumps(rows) if options.json else "\n".join(lines))
