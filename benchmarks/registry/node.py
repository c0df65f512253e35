"""One agent under test, driven by JSON lines on its standard input.

    python -m benchmarks.registry.node --id 0 --peers 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 \
        --dir D [--http 8001,8002,8003] [--client 127.0.0.1:7004]

It runs server number `--id` from `--peers` or, with `--client`, a client agent that listens on that
address and joins the servers. It responds to each command with one JSON line. The commands are
{"cmd": "role"} and {"cmd": "load", "what": "put", "c": 16, "warm": 1, "secs": 3}, which runs c
callers in a closed loop in this process; "what" can also be "get", "stale" or "lookup". To get
results, run `python -m benchmarks registry`.
"""

from __future__ import annotations

import argparse
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import trio

from benchmarks.node import Load, read_commands
from catalog import Agent, AgentConfig, Consistency
from catalog_agent.cli.memory import keep_trimming, tune_collector
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.http.server import serve_http
from catalog_agent.registry import open_agent
from quorum._cli.bench_harness.load import node_parser, say
from quorumkit._system import switch_threads_often

VALUE = b"v" * 128
KEYS = 1000
"""Keys that are written and read, one after the other."""


def query(agent: Agent, what: str, name: str) -> Callable[[], Awaitable[object]]:
    """Return the operation that each caller repeats."""
    numbers = count()
    match what:
        case "put":
            return lambda: agent.put(f"load/{next(numbers) % KEYS:04}", VALUE)
        case "get":
            return lambda: agent.get(f"load/{next(numbers) % KEYS:04}")
        case "stale":
            stale = Consistency.STALE
            return lambda: agent.get(f"load/{next(numbers) % KEYS:04}", consistency=stale)
        case "lookup":
            return lambda: agent.lookup(name)
        case _:
            raise ValueError(f"no load is called {what!r}")


async def execute(agent: Agent, nursery: trio.Nursery, command: dict[str, Any]) -> None:
    """Execute one command."""
    match command.pop("cmd"):
        case "role":
            info = await agent.info()
            applied = info["applied_index"] or 0
            leads = info["role"] == "leader" and applied > 0
            say(ev="role", leader=leads, applied=applied)
        case "load":
            asked = query(agent, command.pop("what"), command.pop("name", ""))
            nursery.start_soon(partial(Load(asked).run, **command))


def configured(options: argparse.Namespace) -> AgentConfig:
    """Return the settings of this agent: the usual ones."""
    peers, number = options.peers.split(","), options.id
    if options.client:
        return AgentConfig(f"client{number}", bind=options.client, join=peers, retry_join=10.0)
    return AgentConfig(
        f"n{number}",
        server=True,
        bind=peers[number],
        data_dir=Path(options.dir),
        bootstrap_expect=len(peers),
        join=[peer for peer in peers if peer != peers[number]],
        retry_join=10.0,
    )


async def serve(options: argparse.Namespace) -> None:
    """Run the agent, and Consul's HTTP API if that was asked for."""
    config = configured(options)
    async with AsyncExitStack() as stack:
        agent = await stack.enter_async_context(open_agent(config))
        nursery = await stack.enter_async_context(trio.open_nursery())
        if options.http:
            port = options.http.split(",")[options.id]
            app = build_app(Site(agent, agent.name, config.datacenter))
            await nursery.start(serve_http, app, f"127.0.0.1:{port}")
        nursery.start_soon(keep_trimming)
        say(ev="ready")
        await read_commands(partial(execute, agent, nursery))
        nursery.cancel_scope.cancel()


def main() -> None:
    parser = node_parser(__doc__)
    parser.add_argument("--http", default="", help="HTTP ports, one per ID")
    parser.add_argument("--client", default="", help="run a client agent on this address")
    logging.basicConfig(level=logging.ERROR)
    tune_collector()  # as `catalog agent` does
    switch_threads_often()
    trio.run(serve, parser.parse_args())


if __name__ == "__main__":
    main()
