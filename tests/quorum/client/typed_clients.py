"""Type checkers know the class of a client. mypy checks this file, and nothing runs it.

Each ignored error must be reported, because mypy complains about a needless `ignore`.
"""

# pyright: reportUnnecessaryTypeIgnoreComment=true

from dataclasses import dataclass, field
from typing import Any, assert_type

import quorum
from quorum.batteries import Lock, Queue, Schedules, every, hold, wait_item


@dataclass
class Shop:
    orders: Queue[str] = field(default_factory=Queue[str])
    till: Lock = field(default_factory=Lock)
    jobs: Schedules = field(default_factory=Schedules)

    @quorum.command
    def sell(self, count: int) -> int:
        return count


class Other:
    def size(self) -> int:
        return 0


async def job(run: object) -> None:
    pass


async def with_trio() -> None:
    async with quorum.connect("a:1", Shop) as shop:
        assert_type(shop, quorum.Client[Shop])
        assert_type(await shop.do(Shop.sell, 1), int)
        await shop.do(Other.size)  # type: ignore[arg-type]
        await shop.read(Other.size)  # type: ignore[arg-type]
        await shop.read_stale(Other.size)  # type: ignore[arg-type]
        shop.watch(Other.size)  # type: ignore[arg-type]
        shop.part(lambda it: it.missing)  # type: ignore[attr-defined]
        orders = shop.part(lambda it: it.orders)
        assert_type(await wait_item(orders), str)
        await orders.do(Queue.put, "tea")
        await orders.do(Queue[str].put, 1)  # type: ignore[arg-type]
        async with (
            hold(shop.part(lambda it: it.till)),
            every(shop.part(lambda it: it.jobs), 1, job),
        ):
            hold(orders)  # type: ignore[arg-type]
    async with quorum.connect("a:1") as unknown, hold(unknown):
        assert_type(unknown, quorum.Client[Any])
        assert_type(await unknown.do(Shop.sell, 1), int)
    async with quorum.connect(state_type=Shop) as worker, quorum.serve(Shop()) as replica:
        assert_type(worker, quorum.Client[Shop])
        assert_type(replica, quorum.Replica[Shop])


async def with_asyncio() -> None:
    async with quorum.aio.connect("a:1", Shop) as shop:
        assert_type(shop, quorum.aio.Client[Shop])
        assert_type(await shop.do(Shop.sell, 1), int)
        await shop.do(Other.size)  # type: ignore[arg-type]
        await shop.read(Other.size)  # type: ignore[arg-type]
        await shop.read_stale(Other.size)  # type: ignore[arg-type]
        shop.watch(Other.size)  # type: ignore[arg-type]
        shop.part(lambda it: it.missing)  # type: ignore[attr-defined]
        orders = shop.part(lambda it: it.orders)
        assert_type(await wait_item(orders), str)
        await orders.do(Queue.put, "tea")
        await orders.do(Queue[str].put, 1)  # type: ignore[arg-type]
        async with (
            hold(shop.part(lambda it: it.till)),
            every(shop.part(lambda it: it.jobs), 1, job),
        ):
            hold(orders)  # type: ignore[arg-type]
    async with quorum.aio.connect("a:1") as unknown, hold(unknown):
        assert_type(unknown, quorum.aio.Client[Any])
        assert_type(await unknown.do(Shop.sell, 1), int)
    async with quorum.aio.connect(state_type=Shop) as worker, quorum.aio.serve(Shop()) as replica:
        assert_type(worker, quorum.aio.Client[Shop])
        assert_type(replica, quorum.aio.Replica[Shop])


def with_threads() -> None:
    with quorum.blocking.connect("a:1", Shop) as shop:
        assert_type(shop, quorum.blocking.Client[Shop])
        assert_type(shop.do(Shop.sell, 1), int)
        shop.do(Other.size)  # type: ignore[arg-type]
        shop.read(Other.size)  # type: ignore[arg-type]
        shop.read_stale(Other.size)  # type: ignore[arg-type]
        shop.watch(Other.size)  # type: ignore[arg-type]
        shop.part(lambda it: it.missing)  # type: ignore[attr-defined]
        orders = shop.part(lambda it: it.orders)
        assert_type(wait_item(orders), str)
        orders.do(Queue.put, "tea")
        orders.do(Queue[str].put, 1)  # type: ignore[arg-type]
        with hold(shop.part(lambda it: it.till)), every(shop.part(lambda it: it.jobs), 1, job):
            hold(orders)  # type: ignore[arg-type]
    with quorum.blocking.connect("a:1") as unknown, hold(unknown):
        assert_type(unknown, quorum.blocking.Client[Any])
        assert_type(unknown.do(Shop.sell, 1), int)
    with (
        quorum.blocking.connect(state_type=Shop) as worker,
        quorum.blocking.serve(Shop()) as replica,
    ):
        assert_type(worker, quorum.blocking.Client[Shop])
        assert_type(replica, quorum.blocking.Replica[Shop])
