"""A class with everyday records, of which 0.5 has left a directory and a backup.

They were made with the Python of that release, by `python tests/compatibility/records.py FOLDER`.
"""

import sys
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import StrEnum
from pathlib import Path
from typing import Any
from uuid import UUID

from pydantic import BaseModel

from quorum import blocking, command

Status = StrEnum("Status", ["OPEN", "PAID"])


class Customer(BaseModel):
    id: UUID
    born: date | None = None


@dataclass
class Order:
    customer: Customer
    status: Status
    total: Decimal
    placed: datetime
    tags: set[str]
    note: str | None
    details: Any


@dataclass
class Shop:
    orders: dict[int, Order] = field(default_factory=dict)

    @command
    def fill(self) -> None:
        for number in range(20):
            born = {"born": date(2000, 1, 1)} if number % 2 else {}
            self.orders[number] = Order(
                Customer(id=UUID(int=number), **born),
                Status.PAID if number % 3 else Status.OPEN,
                Decimal(number) / 4,
                datetime(2026, 1, 1, number, tzinfo=UTC),
                {"tea"},
                None if number % 5 else "ring twice",
                {"sizes": [number]},
            )

    @command
    def mismatch(self) -> None:
        self.orders[0].total = 0.5  # type: ignore[assignment]


if __name__ == "__main__":
    folder, address = Path(sys.argv[1]), "127.0.0.1:19734"
    with (
        blocking.serve(Shop(), directory=folder / "stopped", listen=address),
        blocking.connect(address) as shop,
    ):
        shop.do(Shop.fill)
        shop.backup(folder / "backup")
        shop.do(Shop.mismatch)
