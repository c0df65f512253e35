"""A FastAPI service on a replicated object. See docs/raft/web.md.

Usage: quorum serve shop:Shop --data-dir data -- uvicorn shop:app --workers 2
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, Request, Response
from pydantic import BaseModel

from quorum import TEMPORARY_ERRORS, aio, command
from quorum.batteries import Table


class Order(BaseModel, frozen=True):
    id: UUID  # chosen by the customer, which makes retries safe
    price: Decimal


@dataclass
class Shop:
    orders: Table[UUID, Order] = field(default_factory=Table)

    @command
    def add(self, order: Order) -> None:
        if order.id in self.orders:
            raise ValueError(f"the order {order.id} exists")
        self.orders.put(order.id, order)

    def page(self, after: UUID | None) -> list[Order]:
        return list(self.orders.select().page(20, after=after).values())


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, aio.Client[Shop]]]:
    async with aio.connect(state_type=Shop) as shop:
        yield {"shop": shop}


async def shop_of(request: Request) -> aio.Client[Shop]:
    shop: aio.Client[Shop] = request.state.shop
    return shop


ShopClient = Annotated[aio.Client[Shop], Depends(shop_of)]
app = FastAPI(lifespan=lifespan)
app.add_exception_handler(ValueError, lambda _, error: Response(str(error), 409))
for kind in TEMPORARY_ERRORS:
    app.add_exception_handler(kind, lambda _, error: Response(str(error), 503))


@app.post("/orders", status_code=201)
async def add(shop: ShopClient, order: Order) -> None:
    await shop.do(Shop.add, order)


@app.get("/orders")
async def orders(shop: ShopClient, after: UUID | None = None) -> list[Order]:
    """Return 20 orders. For the next page, pass the last ID as `after`."""
    return await shop.read(Shop.page, after)


if __name__ == "__main__":
    raise SystemExit(__doc__)
