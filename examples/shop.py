"""A FastAPI service on a replicated SQLite database. See docs/guides/web.md.

Usage: quorum serve shop:Shop --data-dir data --listen 127.0.0.1:7000
 then: SHOP_SERVERS=127.0.0.1:7000 uvicorn shop:app --workers 2
"""

import os
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from decimal import Decimal
from uuid import UUID

from fastapi import FastAPI, Response
from pydantic import BaseModel

from quorum import ProposalError, aio, command
from quorum.sqlite import Database


class Order(BaseModel):
    id: UUID  # chosen by the customer, who can then repeat a request safely
    price: Decimal


class Shop(Database):
    schema = "CREATE TABLE orders (id TEXT NOT NULL UNIQUE, price TEXT NOT NULL)"

    @command
    def add(self, order: Order) -> None:
        self.db.execute("INSERT INTO orders VALUES (?, ?)", (str(order.id), str(order.price)))

    def orders(self) -> list[Order]:
        rows = self.db.execute("SELECT id, price FROM orders ORDER BY rowid")
        return [Order(id=key, price=price) for key, price in rows]


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with aio.connect(os.environ["SHOP_SERVERS"]) as app.state.shop:
        yield


app = FastAPI(lifespan=lifespan)
app.add_exception_handler(sqlite3.IntegrityError, lambda _, error: Response(str(error), 409))
app.add_exception_handler(ProposalError, lambda _, error: Response(str(error), 503))


@app.post("/orders", status_code=201)
async def add(order: Order) -> None:
    await app.state.shop.do(Shop.add, order)


@app.get("/orders")
async def orders() -> list[Order]:
    return list(await app.state.shop.read(Shop.orders))


if __name__ == "__main__":
    raise SystemExit(__doc__)
