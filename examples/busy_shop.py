"""A FastAPI shop with several workers, a live summary in each of them, and a scheduled job.

Usage: quorum serve busy_shop:Shop --data-dir data -- uvicorn busy_shop:app --workers 2

Start with the smaller `shop.py`. The soak test `python -m tests.soak class` runs this program.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta

from fastapi import FastAPI, Response

from quorum import TEMPORARY_ERRORS, aio, command
from quorum.batteries import Run, Schedules, every  # provisional

FEE = 50
"""The fee per order, in cents."""


@dataclass(frozen=True)
class Order:
    """An order. The customer chooses its key, which makes retries safe."""

    key: str
    note: str


class OrderExists(Exception):
    """An earlier request has already stored this order."""


@dataclass
class Shop:
    """The replicated object."""

    orders: dict[str, Order] = field(default_factory=dict)
    fees: int = 0
    invoiced: int = 0
    schedules: Schedules = field(default_factory=Schedules)

    @command
    def add(self, orders: list[Order]) -> None:
        """Store these orders atomically."""
        for order in orders:
            if order.key in self.orders:
                raise OrderExists(order.key)
        self.orders.update((order.key, order) for order in orders)
        self.fees += FEE * len(orders)

    @command
    def note_invoices(self, count: int) -> None:
        """Record that the first `count` orders have been invoiced."""
        self.invoiced = count

    def summary(self) -> dict[str, int]:
        """Count the orders and the invoices."""
        return {"orders": len(self.orders), "invoiced": self.invoiced}

    def listing(self) -> list[Order]:
        """Return all orders, oldest first."""
        return list(self.orders.values())

    def find(self, key: str) -> Order | None:
        """Return one order. Customers can watch this query."""
        return self.orders.get(key)


async def send_invoices(_run: Run) -> None:
    """Invoice new orders, in one worker at a time. A real shop would send mail here."""
    summary = await app.state.shop.read(Shop.summary)
    await app.state.shop.do(Shop.note_invoices, summary["orders"])


async def follow_summary() -> None:
    """Keep this worker's summary up to date, even after an outage or a restore."""
    async for summary in app.state.shop.watch(Shop.summary):
        app.state.summary = summary


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Start this worker's client, watcher and job scheduler."""
    app.state.summary = {}
    async with aio.connect() as app.state.shop:
        schedules = app.state.shop.part(lambda shop: shop.schedules)
        async with (
            every(schedules, timedelta(seconds=2), send_invoices),
            asyncio.TaskGroup() as tasks,
        ):
            watcher = tasks.create_task(follow_summary())
            yield
            watcher.cancel()


app = FastAPI(lifespan=lifespan)
app.add_exception_handler(OrderExists, lambda _, key: Response(f"the order {key} exists", 409))
for kind in TEMPORARY_ERRORS:
    app.add_exception_handler(kind, lambda _, error: Response(str(error), 503))


@app.post("/orders", status_code=201)
async def place_orders(orders: list[Order]) -> None:
    """Place orders, returning once a majority of the servers has stored them."""
    await app.state.shop.do(Shop.add, orders)


@app.get("/summary")
async def show_summary() -> dict[str, int]:
    """Serve the summary from this worker's memory, without contacting a server."""
    return {"worker": os.getpid(), **app.state.summary}


if __name__ == "__main__":
    raise SystemExit(__doc__)
