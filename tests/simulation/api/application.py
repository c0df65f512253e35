"""The replicated class in two releases, with the additions that a release may make."""

from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any

import trio
from attrs import define, field, frozen

from quorum import command, migration
from quorum.batteries import Leases, Lock, Queue

ALLOCATE: ContextVar[Callable[[], None]] = ContextVar("allocate")
"""Raises `MemoryError` if the current machine is short of memory."""


def _allocate() -> None:
    trio.lowlevel.current_task().context[ALLOCATE]()  # commands run in an empty context


@define
class Order:
    """An argument, a result and a part of the state."""

    number: int


@define
class NewOrder:
    """The same with a new field."""

    number: int
    priority: int = 0


@define
class Batteries:
    """The parts that both releases have."""

    lock: Lock = field(factory=Lock)
    leases: Leases[int] = field(factory=Leases)
    queue: Queue[int] = field(factory=Queue)
    fees: list[int] = field(factory=list)
    file: bytes = b""

    @command
    def charge(self) -> None:
        """Charge a fee."""
        self.fees.append(50)

    @command
    def upload(self, file: bytes) -> None:
        """Make the state large."""
        self.file = file


@define
class Shop(Batteries):
    """The old release. Each call returns all order numbers, which shows the order of the calls."""

    orders: list[Order] = field(factory=list)

    @command
    def add(self, order: Order) -> list[int]:
        """Append an order."""
        _allocate()
        self.orders.append(order)
        return self.numbers()

    def numbers(self) -> list[int]:
        """Return the numbers of all orders."""
        return [order.number for order in self.orders]

    def last(self) -> list[Order]:
        """Return the newest order, if there is one."""
        return self.orders[-1:]


@define
class NewShop(Batteries):
    """The new release: new fields in the state and in a nested class, an argument, a migration."""

    orders: list[NewOrder] = field(factory=list)
    tips: int = 0
    migrations: list[int] = field(factory=list)
    """The number of orders at each run of the migration."""

    @command(added={"tip": 2})
    def add(self, order: NewOrder, tip: int = 0) -> list[int]:
        """Append an order."""
        _allocate()
        self.orders.append(order)
        self.tips += tip
        return self.numbers()

    @migration(2)
    def count_orders(self) -> None:
        """Record on which state the migration ran."""
        self.migrations.append(len(self.orders))

    def numbers(self) -> list[int]:
        """Return the numbers of all orders."""
        return [order.number for order in self.orders]

    def last(self) -> list[NewOrder]:
        """Return the newest order, if there is one."""
        return self.orders[-1:]


@define
class FixedShop(Shop):
    """The old release with a bug fix that does not check `at.version`."""

    @command
    def charge(self) -> None:
        """Charge another fee."""
        self.fees.append(51)


@frozen
class Release:
    """The classes that a server or a client has installed."""

    shop: Any
    order: Any


OLD, NEW = Release(Shop, Order), Release(NewShop, NewOrder)
FIXED = Release(FixedShop, Order)


def edited(acknowledged: Iterable[int]) -> Release:
    """Return the old release with an input check that would refuse these earlier orders."""
    refused = frozenset(acknowledged)

    @define
    class EditedShop(Shop):
        __release__ = str(sorted(refused))  # all these releases have the same file

        @command
        def add(self, order: Order) -> list[int]:
            if order.number in refused:
                raise ValueError("this order is invalid now")
            _allocate()
            self.orders.append(order)
            return self.numbers()

    return Release(EditedShop, Order)
