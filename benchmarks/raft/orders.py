"""The record that the `calls` benchmark writes to every system."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import StrEnum


class Status(StrEnum):
    """The progress of an order."""

    OPEN = "open"
    PAID = "paid"


@dataclass
class Order:
    """A typical record, with an enum, a Decimal, a time and a list."""

    id: str
    customer: str
    status: Status
    count: int
    total: Decimal
    placed: datetime
    tags: list[str]
    note: str | None = None


ORDER = Order(
    id="order-00012345",
    customer="user-2345",
    status=Status.PAID,
    count=3,
    total=Decimal("123.45"),
    placed=datetime(2026, 1, 1, 12, 30, tzinfo=UTC),
    tags=["shop-4", "zone-7"],
)


def to_json(order: Order) -> bytes:
    """Encode an order for a peer that stores only bytes."""
    return json.dumps(vars(order), default=str).encode()


def from_json(data: bytes) -> Order:
    """Undo `to_json`."""
    fields = json.loads(data)
    fields["status"] = Status(fields["status"])
    fields["total"] = Decimal(fields["total"])
    fields["placed"] = datetime.fromisoformat(fields["placed"])
    return Order(**fields)
