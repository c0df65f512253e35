"""A registry of orders in three releases: the first, one that adds things, and a faulty one."""

from collections.abc import Callable
from enum import Enum
from typing import Any

import trio
from attrs import Factory, define, evolve, frozen

import quorum
from catalog import Agent, BaseRegistry
from catalog._agent.agent import LeaderWork
from quorum.batteries import Table

PORT = 80
"""The port of each order, and the default of that field."""
FIRST_ORDER = 0
"""The number of the order that a leader adds if its tables lack it."""


@frozen
class Release:
    """The classes that a pod or a client has installed."""

    shop: Any
    """The replicated class."""
    order: Callable[[int, str], Any]
    """Makes an order from its number and its cluster. It uses all that the release has."""
    on_leader: tuple[LeaderWork, ...]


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

    @define
    class Shop(BaseRegistry):
        rows: Table[str, order] = Factory(Table)

        @quorum.command
        def add(self, new: order) -> int:
            old = self.rows.get(new.id)
            self.rows.put(new.id, new if old is None else evolve(old, times=old.times + 1))
            return quorum.current_call().at.index

        def orders(self) -> tuple[int, tuple[order, ...]]:
            return quorum.current_call().last_index, tuple(self.rows.scan().values())

    def make_order(number: int, cluster: str) -> Any:
        if adds and number % 2:
            return order(str(number), cluster, delivery.COURIER, PORT, tip=1)
        return order(str(number), cluster, delivery.POST, PORT)

    async def add_first(leader: Agent) -> None:
        _, orders = await leader.read_stale(Shop.orders)
        if all(placed.id != str(FIRST_ORDER) for placed in orders):
            await leader.do(Shop.add, make_order(FIRST_ORDER, ""))

    async def watch_term(leader: Any) -> None:
        term = leader.raft.term
        while leader.raft.is_leader and leader.raft.term == term:  # noqa: ASYNC110 - it is slow work
            await trio.sleep(2.0)
        await trio.sleep(0.5)
        on_fault(f"the work of {leader.name} goes on after term {term}")

    return Release(Shop, make_order, (add_first, watch_term))
