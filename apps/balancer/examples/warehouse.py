"""Web workers that provide a service, call it, and keep a row in a table of the registry.

Usage: warehouse.py NAME HOST:PORT DIRECTORY NUMBER_OF_FOUNDERS [SEED:PORT ...]
 then: export CATALOG_AGENT=HOST:PORT
       uvicorn --factory warehouse:registered_app --host HOST --port 8000 --workers 2

The first line runs a server of the registry, and the others run the workers of the same machine.
`python -m tests.life registry` operates this program.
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
from fastapi import FastAPI, Response

import catalog
from catalog import Command, Feature, Query, Service, Store, Table
from catalog_balancer import Balancers, Registered
from catalog_balancer.httpx import AsyncTransport

FEE = 50
"""Cents that the warehouse charges for each order."""


@dataclass(frozen=True)
class Order:
    """Its customer chooses the key, so the balancer can repeat a request safely."""

    key: str
    note: str
    fee: int = 0


@dataclass(frozen=True)
class Worker:
    """A process of a web server. Its row ends with it."""

    name: str


ORDERS = Table("orders", Order, key="key")
WORKERS = Table("workers", Worker, key="name", ttl=10)


@dataclass(frozen=True)
class AddOrders(Command[None]):
    """Store all of these orders."""

    orders: tuple[Order, ...]

    def apply(self, db: Store) -> None:
        for order in self.orders:
            db[ORDERS].put(replace(order, fee=FEE))


@WORKERS.on_keep
@dataclass(frozen=True)
class AddWorker(Command[None]):
    """List a worker."""

    worker: Worker

    def apply(self, db: Store) -> None:
        db[WORKERS].put(self.worker)


@dataclass(frozen=True)
class Orders(Query[tuple[Order, ...]]):
    """Return all orders."""

    def run(self, db: Store) -> tuple[Order, ...]:
        return db[ORDERS].all()


WAREHOUSE = Feature("warehouse", [ORDERS, WORKERS], [AddOrders, AddWorker], [Orders])


async def run_server(name: str, bind: str, directory: str, founders: str, *seeds: str) -> None:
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
        bootstrap_expect=int(founders),
        data_dir=directory,
    )
    async with catalog.aio.open_catalog(config, WAREHOUSE) as registry:
        await registry.left.wait()


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Give each worker its row, a balancer, and local copies of both tables."""
    agent, state = os.environ["CATALOG_AGENT"], app.state
    with Balancers(agent) as state.balancers:
        async with (
            catalog.aio.connect_node(agent, wait=True, hold=60) as state.registry,
            state.registry.subscribe(ORDERS) as state.orders,
            state.registry.subscribe(WORKERS) as state.workers,
            httpx.AsyncClient(transport=AsyncTransport(state.balancers)) as state.http,
            state.registry.keep(WORKERS, Worker(uuid4().hex)),
        ):
            yield


app = FastAPI(lifespan=lifespan)
for outage in (catalog.Unavailable, catalog.Indeterminate, httpx.TransportError):
    app.add_exception_handler(outage, lambda _, error: Response(str(error), 503))


def registered_app() -> Registered:
    """Return the application as an instance of the service `warehouse`."""
    return Registered(app, Service("warehouse", port=8000))


@app.put("/stock", status_code=201)
async def store_orders(orders: list[Order]) -> None:
    """Provide the service."""
    await app.state.registry.do(AddOrders(tuple(orders)))


@app.post("/orders")
async def place_orders(orders: list[Order]) -> Response:
    """Consume the service: pass a customer's orders on to any healthy instance."""
    answer = await app.state.http.put("http://warehouse/stock", json=list(map(asdict, orders)))
    return Response(answer.content, answer.status_code)


@app.get("/summary")
async def show_summary() -> dict[str, object]:
    """Answer from this worker's local copies, without asking a server."""
    providers = app.state.balancers["warehouse"].statistics()
    return {
        "worker": os.getpid(),
        "orders": len(await app.state.orders.view),
        "workers": len(await app.state.workers.view),
        "providers": sorted(each.endpoint.host for each in providers),
    }


if __name__ == "__main__":
    if len(sys.argv) < 5:
        sys.exit(__doc__)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    with suppress(asyncio.CancelledError):
        asyncio.run(run_server(*sys.argv[1:]))
