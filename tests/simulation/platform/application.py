"""A registry of orders in three releases: the first, one that adds things, and a faulty one."""

from collections.abc import Callable
from enum import Enum
from typing import Any

import trio
from attrs import evolve, frozen

from catalog import Command, Feature, Query, Table

PORT = 80
"""The port of each order, and the default of that field."""
FIRST_ORDER = 0
"""The number of the order that a leader adds if its tables lack it."""


@frozen
class Release:
    """The classes that a pod or a client has installed."""

    feature: Feature
    order: Callable[[int, str], Any]
    """Makes an order from its number and its cluster. It uses all that the release has."""
    add: Any
    orders: Any


def make_release(
    on_fault: Callable[[str], None], *, adds: bool = False, port: int = PORT
) -> Release:
    """Return a release.

    Args:
        on_fault: called if the leader's work outlives its term.
        adds: true for a new field and a new member of an enum.
        port: the default of a stored field, which no release may change.

    """
    make_enum: Any = Enum
    delivery = make_enum("Delivery", ["POST", "COURIER"] if adds else ["POST"])
    annotations = {"id": str, "cluster": str, "delivery": delivery, "port": int, "times": int}
    defaults = {"port": port, "times": 1} | ({"tip": 0} if adds else {})
    annotations |= {"tip": int} if adds else {}
    order: Any = frozen(type("Order", (), {"__annotations__": annotations, **defaults}))
    table = Table("orders", order, "id")

    @frozen
    class Add(Command[int]):
        new: order

        def apply(self, db):
            old = db[table].get(self.new.id)
            db[table].put(self.new if old is None else evolve(old, times=old.times + 1))
            return db.applied

    @frozen
    class Orders(Query[tuple[order, ...]]):
        def run(self, db):
            return db[table].all()

    def make_order(number: int, cluster: str) -> Any:
        if adds and number % 2:
            return order(str(number), cluster, delivery.COURIER, PORT, tip=1)
        return order(str(number), cluster, delivery.POST, PORT)

    async def add_first(leader):
        if leader.db[table].get(str(FIRST_ORDER)) is None:
            await leader.do(Add(make_order(FIRST_ORDER, "")))

    async def watch_term(leader):
        term = leader.raft.term
        while leader.raft.is_leader and leader.raft.term == term:  # noqa: ASYNC110 - it is slow work
            await trio.sleep(2.0)
        await trio.sleep(0.5)
        on_fault(f"the work of {leader.node.name} goes on after term {term}")

    feature = Feature("orders", [table], [Add], [Orders], on_leader=[add_first, watch_term])
    return Release(feature, make_order, Add, Orders)
