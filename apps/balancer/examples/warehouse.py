"""Web workers that provide a service, call it, and keep an ephemeral row in the registry.

Usage: warehouse.py NAME HOST:PORT DIRECTORY BOOTSTRAP_EXPECT [SEED:PORT ...]
 then: export CATALOG_AGENT=HOST:PORT
       uvicorn --factory warehouse:registered_app --host HOST --port 8000 --workers 2

The first line runs a registry server, and the others run the workers on the same machine.
The soak test `python -m tests.soak registry` runs this program.

Tokens are enforced. The servers read the secret of the management token from MANAGEMENT_TOKEN, and
the workers read theirs from CATALOG_TOKEN. `warehouse.py create-token` creates that token, once.
"""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, replace
from uuid import uuid4

import httpx
from attrs import Factory, define
from fastapi import FastAPI, Response

import catalog
import quorum
from catalog import READ, WRITE, AccessConfig, Holder, KeptTable, Need, Registry, Service, needs
from catalog.parts import Identity, Policy, Token, Tokens
from catalog_balancer import Balancers, Registered
from catalog_balancer.httpx import AsyncTransport
from quorum.batteries import Table

FEE = 50
"""Cents that the warehouse charges for each order."""


@dataclass(frozen=True)
class Order:
    """An order. The customer chooses its key, so the balancer can safely retry a request."""

    key: str
    note: str
    fee: int = 0


@dataclass(frozen=True)
class Worker:
    """A web worker process. Its row is ephemeral."""

    name: str


@define
class Warehouse(Registry):
    """The standard registry, with two more tables."""

    orders: Table[str, Order] = Factory(Table)
    workers: KeptTable[Worker] = Factory(KeptTable)

    @needs(Need("warehouse", WRITE))
    @quorum.command
    def add_orders(self, orders: tuple[Order, ...]) -> None:
        """Store all of these orders."""
        for order in orders:
            self.orders.put(order.key, replace(order, fee=FEE))

    @needs(Need("warehouse", WRITE))
    @quorum.command
    def add_worker(self, worker: Worker, holder: Holder) -> None:
        """Add a worker, whose row expires ten seconds after its process dies."""
        self.workers.hold(worker.name, worker, holder, ttl=10)

    def all_orders(self) -> tuple[Order, ...]:
        """Return all orders."""
        return tuple(self.orders.scan().values())

    @needs(Need("warehouse", READ))
    def counts(self) -> dict[str, int]:
        """Return the numbers of orders and workers."""
        return {"orders": len(self.orders), "workers": len(self.workers.scan())}


async def run_server(
    name: str, bind: str, directory: str, bootstrap_expect: str, *seeds: str
) -> None:
    """Run a server with the ready-made registry and our tables, until SIGTERM."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    config = catalog.AgentConfig(
        name,
        bind=bind,
        join=seeds,
        retry_join=300,
        server=True,
        bootstrap_expect=int(bootstrap_expect),
        data_dir=directory,
        acl=AccessConfig(
            enabled=True, default_policy="deny", initial_management=os.environ["MANAGEMENT_TOKEN"]
        ),
    )
    async with catalog.aio.open_catalog(config, Warehouse()) as registry:
        await registry.left.wait()


async def create_token() -> None:
    """Create the workers' token, which may provide the service and use our tables."""
    policy = Policy(str(uuid4()), "warehouse", 'feature "warehouse" { policy = "write" }')
    token = Token(
        str(uuid4()),
        os.environ["CATALOG_TOKEN"],
        policies=(policy.id,),
        identities=(Identity("service", "warehouse"),),
    )
    agent, management = os.environ["CATALOG_AGENT"], os.environ["MANAGEMENT_TOKEN"]
    async with catalog.aio.connect(agent, Warehouse, token=management, timeout=60) as registry:
        await registry.do(Tokens.set_policy, policy)
        await registry.do(Tokens.set_token, token)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Give each worker its row, a balancer, and the current size of both tables."""
    agent, token, state = os.environ["CATALOG_AGENT"], os.environ["CATALOG_TOKEN"], app.state
    state.counts = {}

    async def follow_counts() -> None:
        async for counts in state.registry.watch(Warehouse.counts):
            state.counts = counts

    with Balancers(agent) as state.balancers:
        async with (
            catalog.aio.connect(
                agent, Warehouse, token=token, wait=True, timeout=60
            ) as state.registry,
            httpx.AsyncClient(transport=AsyncTransport(state.balancers)) as state.http,
            state.registry.keep(Warehouse.add_worker, Worker(uuid4().hex)),
            asyncio.TaskGroup() as tasks,
        ):
            following = tasks.create_task(follow_counts())
            yield
            following.cancel()


app = FastAPI(lifespan=lifespan)
for outage in (catalog.Unavailable, catalog.Indeterminate, httpx.TransportError):
    app.add_exception_handler(outage, lambda _, error: Response(str(error), 503))


def registered_app() -> Registered:
    """Return the application as an instance of the service `warehouse`."""
    return Registered(app, Service("warehouse", port=8000))


@app.put("/stock", status_code=201)
async def store_orders(orders: list[Order]) -> None:
    """Provide the service."""
    await app.state.registry.do(Warehouse.add_orders, tuple(orders))


@app.post("/orders")
async def place_orders(orders: list[Order]) -> Response:
    """Consume the service: pass a customer's orders on to any healthy instance."""
    answer = await app.state.http.put("http://warehouse/stock", json=list(map(asdict, orders)))
    return Response(answer.content, answer.status_code)


@app.get("/summary")
async def show_summary() -> dict[str, object]:
    """Respond from this worker's local cache, without contacting a server."""
    providers = app.state.balancers["warehouse"].statistics()
    return {
        "worker": os.getpid(),
        **app.state.counts,
        "providers": sorted(provider.endpoint.host for provider in providers),
    }


if __name__ == "__main__":
    if sys.argv[1:] == ["create-token"]:
        sys.exit(asyncio.run(create_token()))
    if len(sys.argv) < 5:
        sys.exit(__doc__)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    with suppress(asyncio.CancelledError):
        asyncio.run(run_server(*sys.argv[1:]))
