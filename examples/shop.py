"""A FastAPI service on a replicated object. See docs/raft/web.md.

Usage: quorum serve shop:Shop --data-dir data -- uvicorn shop:app --workers 2
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from uuid import UUID

from fastapi import FastAPI, Response
from pydantic import BaseModel

from quorum import ProposalError, aio, command


class Order(BaseModel):
    id: UUID  # chosen by the customer, who can then repeat a request safely
    price: Decimal


@dataclass
class Shop:
    by_id: dict[UUID, Order] = field(default_factory=dict)

    @command
    def add(self, order: Order) -> None:
        if self.by_id.setdefault(order.id, order) is not order:
            raise ValueError(f"the order {order.id} exists")

    def orders(self) -> list[Order]:
        return list(self.by_id.values())


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with aio.connect() as app.state.shop:
        yield


app = FastAPI(lifespan=lifespan)
app.add_exception_handler(ValueError, lambda _, error: Response(str(error), 409))
app.add_exception_handler(ProposalError, lambda _, error: Response(str(error), 503))


@app.post("/orders", status_code=201)
async def add(order: Order) -> None:
    await app.state.shop.do(Shop.add, order)


@app.get("/orders")
async def orders() -> list[Order]:
    return list(await app.state.shop.read(Shop.orders))


if __name__ == "__main__":
    raise SystemExit(__doc__)
