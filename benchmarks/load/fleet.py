"""Three server processes of a class or of a registry, and their clients in this process."""

from __future__ import annotations

import argparse
import gc
import json
import logging
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio
from attrs import Factory, define

import catalog
import quorum
from benchmarks.show import parser_for
from quorum._cli.bench_harness.cluster import READY_SECONDS_MAX, Node, run_node
from quorum.batteries import Lock, Table, hold
from quorumkit import free_ports
from quorumkit._tasks.nursery import background_tasks


@define
class Orders:
    """A command and a query of a given cost, so that the servers are the bottleneck."""

    placed: int = 0

    @quorum.command
    def place(self, work: int) -> None:
        """Compute, and count an order."""
        sum(range(work))
        self.placed += 1

    def count(self, work: int) -> int:
        """Compute, and return the number of orders."""
        sum(range(work))
        return self.placed


@define
class Shop:
    """The class under test."""

    orders: Orders = Factory(Orders)
    lock: Lock = Factory(Lock)
    routes: Table[str, str] = Factory(Table)

    @quorum.command
    def add_route(self, name: str, target: str) -> None:
        """Change a watched row."""
        self.routes.put(name, target)

    def route(self, name: str) -> str | None:
        """Return a watched row."""
        return self.routes.get(name)


@define
class ShopRegistry(catalog.Registry):
    """The registry under test."""

    orders: Orders = Factory(Orders)


@define
class Fleet:
    """The servers. Their clients are `quorum` clients, or the agents of a registry."""

    is_registry: bool
    addresses: list[str]
    servers: dict[str, Node]
    nursery: trio.Nursery
    secret: str | None = None
    token: str = ""
    """A registry's management token, if it has access control."""

    async def add_client(self, number: int) -> Any:
        """Return a new client with default settings, which stays open as long as the fleet."""

        async def run(task_status: trio.TaskStatus[Any]) -> None:
            opening: Any
            if self.is_registry:
                config = catalog.AgentConfig(
                    f"c{number}", bind="127.0.0.1:0", join=self.addresses, retry_join=60
                )
                opening = catalog.open_catalog(config, ShopRegistry())
            else:
                opening = quorum.connect(self.addresses, Shop, secret=self.secret)
            async with opening as client:
                task_status.started(client)
                await trio.sleep_forever()

        return await self.nursery.start(run)

    def orders(self, client: Any) -> Any:
        """Return the handle for the methods of `Orders`."""
        return client if self.is_registry else client.part(lambda shop: shop.orders)

    def lock(self, client: Any) -> Any:
        """Return a context manager that holds a lock."""
        return client.lock("lock") if self.is_registry else hold(client.part(lambda it: it.lock))

    async def leader(self) -> tuple[str, int]:
        """Wait for a leader, and return its name and its term."""
        if not self.is_registry:
            async with quorum.connect(
                self.addresses, timeout=READY_SECONDS_MAX, secret=self.secret
            ) as client:
                status = await client.status()
                return str(status.leader), status.term
        async with catalog.connect(
            self.addresses,
            timeout=READY_SECONDS_MAX,
            secret=self.secret,
            token=self.token,
            wait=True,
        ) as registry:
            await registry.get("any")
            info = await registry.info()
            return info["leader"], info["term"]

    def cpu(self) -> float:
        """Return the CPU seconds that the running servers have used."""
        return sum(server.cpu() for server in self.servers.values())


@asynccontextmanager
async def open_fleet(*, is_registry: bool, **settings: Any) -> AsyncIterator[Fleet]:
    """Start the servers, and wait for their leader. `settings` go into their settings file."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    members = ",".join(f"s{number}={address}" for number, address in enumerate(addresses))
    with tempfile.TemporaryDirectory(prefix="quorum-bench-") as directory:
        config = trio.Path(directory, "server.toml")
        lines = [f"{key} = {json.dumps(value)}\n" for key, value in settings.items()]
        await config.write_text("".join(lines))
        async with background_tasks() as processes, background_tasks() as clients:
            fleet = Fleet(is_registry, addresses, {}, clients, settings.get("secret"))
            fleet.token = settings.get("acl.initial_management", "")
            for number, address in enumerate(addresses):
                if is_registry:
                    argv = ["catalog", "serve", f"{__name__}:ShopRegistry", f"--bind={address}"]
                    argv += ["--bootstrap-expect=3", f"--join={addresses[number - 1]}"]
                else:
                    argv = ["quorum", "serve", f"{__name__}:Shop", f"--members={members}"]
                argv += [f"--name=s{number}", f"--data-dir={directory}/{number}"]
                argv += [f"--config={config}"]
                process = await processes.start(run_node, [sys.executable, "-m", *argv])
                fleet.servers[f"s{number}"] = Node(process, argv, [process.pid])
            await fleet.leader()
            yield fleet


def fleet_parser(doc: str | None, *, clients: int) -> argparse.ArgumentParser:
    """Return a parser with the options that describe a fleet."""
    parser = parser_for(doc)
    parser.add_argument("--registry", action="store_true", help="a registry instead of a class")
    parser.add_argument("--clients", type=int, default=clients, help="or agents, of a registry")
    return parser


def run_with_fleet(
    measure: Callable[[Fleet, argparse.Namespace], Awaitable[dict[str, Any]]],
    options: argparse.Namespace,
) -> dict[str, Any]:
    """Return the result of `measure` for a new fleet."""

    async def run() -> dict[str, Any]:
        async with open_fleet(is_registry=options.registry) as fleet:
            return await measure(fleet, options)

    logging.disable(logging.WARNING)
    gc.disable()  # this process stands for many machines, which would not pause together
    return trio.run(run)
