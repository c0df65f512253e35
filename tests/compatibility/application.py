"""The application of `test_rolling_upgrade`. Its class also runs with quorumkit 0.5.

    python application.py class|registry NAME SERVERS

A process whose name is in SERVERS (`a=host:port,...`) is a server, and any other one is a client.
All of them write all the time, and print what became of each write as a line of JSON. They carry
out the orders on their standard input, and stop cleanly when it ends. An unexpected error ends the
process, which fails the test.
"""

import json
import logging
import os
import sys
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any

import trio
from attrs import define, field

import catalog
import quorum
import rumor
from quorum.batteries import Dict, LeaseLost, Lock, hold
from quorum.health import check

PAUSE_SECONDS = 0.5
SALES_PER_PAUSE = 400
"""A writer pauses once more for each so many sales. That keeps the state small, also if a busy
machine drags the test out: a large state is compared rarely, and the test waits for comparisons."""
WRITERS = 2
"""Tasks that write in each process. Their calls are sometimes sent together."""
RAFT = quorum.Config(heartbeat=0.2, election_timeout=2.0, disk_grace=30.0)
GOSSIP = rumor.Config.wan()
"""With these long timeouts, a busy machine does not look like a failed one."""


def report(event: str, *details: object) -> None:
    os.write(1, json.dumps([event, *details]).encode() + b"\n")


# The replicated class


@define
class Shop:
    sold: list[str] = field(factory=list)
    prices: Dict[str, int] = field(factory=Dict)
    till: Lock = field(factory=Lock)

    @quorum.command
    def sell(self, item: str) -> int:
        self.sold.append(item)
        return len(self.sold)

    def sales(self) -> list[str]:
        return list(self.sold)

    def without_price(self, items: list[str]) -> list[str]:
        return [item for item in items if item not in self.prices]


class ShopUser:
    """What a server or a client does with the class."""

    unavailable, indeterminate = quorum.Unavailable, quorum.Indeterminate
    lock_lost = (LeaseLost,)

    def __init__(self, shop: Any) -> None:
        self.shop, self.raft = shop, getattr(shop, "server", None)

    async def sell(self, item: str) -> int:
        return int(await self.shop.do(Shop.sell, item))

    async def set_price(self, item: str) -> None:
        """A second application of this command would return False."""
        assert await self.shop.part(lambda shop: shop.prices).do(Dict.replace, item, None, 5)

    @asynccontextmanager
    async def locked(self):
        async with hold(self.shop.part(lambda shop: shop.till), lease=5) as token:
            yield int(token), lambda: token.seconds_left() > 0

    async def watch(self):
        async for number in self.shop.part(lambda shop: shop.prices).watch(Dict.__len__):
            yield number

    async def contents(self, priced: list[str]) -> dict[str, Any]:
        return {
            "sold": await self.shop.read(Shop.sales),
            "without_price": await self.shop.read(Shop.without_price, priced),
        }


@asynccontextmanager
async def open_class(name: str, servers: dict[str, str]):
    opening: Any = (
        quorum.serve(Shop(), name=name, directory=name, members=servers, raft=RAFT)
        if name in servers
        else quorum.connect(servers.values(), Shop)
    )
    async with opening as shop:
        yield ShopUser(shop)


# The registry


@define
class ShopRegistry(catalog.Registry):
    sold: list[str] = field(factory=list)

    @quorum.command
    def sell(self, item: str) -> int:
        self.sold.append(item)
        return len(self.sold)

    def sales(self) -> list[str]:
        return list(self.sold)


class RegistryUser:
    """What a server, a client agent or a client does with the registry. Prices are keys."""

    unavailable, indeterminate = catalog.Unavailable, catalog.Indeterminate
    lock_lost = (catalog.SessionLost, catalog.Refused)
    """A session ends, or is refused, while gossip says that its node has failed."""

    def __init__(self, registry: Any) -> None:
        self.registry, self.raft = registry, getattr(registry, "server", None)

    async def sell(self, item: str) -> int:
        return int(await self.registry.do(ShopRegistry.sell, item))

    async def set_price(self, item: str) -> None:
        """A second application of this command would raise `Refused`."""
        await self.registry.put(f"prices/{item}", b"5", cas=0)

    @asynccontextmanager
    async def locked(self):
        async with self.registry.lock("till", ttl=10, lock_delay=1) as held:
            yield held.token.lock_index, lambda: not held.lost

    async def watch(self):
        async with self.registry.subscribe_keys("prices/") as prices:
            async for _ in prices:
                yield len(prices.view)

    async def contents(self, priced: list[str]) -> dict[str, Any]:
        keys = set(await self.registry.keys("prices/"))
        shops = await self.registry.lookup("shop", healthy=False)
        return {
            "sold": await self.registry.read(ShopRegistry.sales),
            "without_price": [item for item in priced if f"prices/{item}" not in keys],
            "services": sorted(one.service.id for one in shops.instances),
        }


@asynccontextmanager
async def open_registry(name: str, servers: dict[str, str]):
    addresses = list(servers.values())
    if name.endswith("client"):
        async with catalog.connect(addresses, ShopRegistry, wait=True, hold=60) as client:
            yield RegistryUser(client)
        return
    is_first_start = not await trio.Path(name).exists()
    config = catalog.AgentConfig(
        name,
        bind=servers.get(name, "127.0.0.1:0"),
        join=addresses,
        retry_join=300,
        server=name in servers,
        bootstrap_expect=len(servers) if name in servers else 0,
        data_dir=name,
        raft=RAFT,
        gossip=GOSSIP,
    )
    async with catalog.open_catalog(config, ShopRegistry()) as agent:
        if is_first_start:  # later, the agent must find the service in its directory
            with suppress(catalog.Unavailable, catalog.Indeterminate):  # the agent repeats it
                await agent.register(catalog.Service("shop", id=name, port=80), keep=True)
        yield RegistryUser(agent)


# The work of each process

User = ShopUser | RegistryUser
items = (f"{os.getpid()}-{number}" for number in count())


async def sell(user: User) -> int:
    """Sell a new item, and return its place among all sales."""
    item = next(items)
    try:
        place = await user.sell(item)
    except user.unavailable:
        report("refused", item)
        raise
    report("sold", item, place)
    return place


async def write(user: User) -> None:
    sales = await sell(user)
    await user.set_price(item := next(items))
    report("priced", item)
    await trio.sleep(PAUSE_SECONDS * sales / SALES_PER_PAUSE)


async def write_under_lock(user: User) -> None:
    try:
        async with user.locked() as (token, is_held):
            first, last = await sell(user), await sell(user)
            if is_held():
                report("held", token, first, last)
    except user.lock_lost as error:
        report("lock_lost", str(error))
    await trio.sleep(2 * PAUSE_SECONDS)  # so that the others get the lock, too


async def watch(user: User) -> None:
    async for number in user.watch():
        report("watched", number)
        await trio.sleep(PAUSE_SECONDS)


async def repeat(work: Any, user: User) -> None:
    while True:
        with suppress(user.unavailable, user.indeterminate):
            await work(user)
        await trio.sleep(PAUSE_SECONDS)


# The orders of the test


async def become_ready(user: User) -> None:
    while not check(user.raft.statistics()).ready:  # noqa: ASYNC110 - as a probe does
        await trio.sleep(PAUSE_SECONDS)


async def compare(user: User) -> None:
    """Wait until the servers have compared their states again, and a majority has this one."""
    applied = user.raft.statistics().applied
    while user.raft.statistics().compared <= applied:  # noqa: ASYNC110 - there is no event for it
        await trio.sleep(PAUSE_SECONDS)


async def follow(user: User, leader: str) -> None:
    while user.raft.leader != leader:
        if user.raft.is_leader:
            with suppress(quorum.ProposalError):
                await user.raft.transfer_leadership(leader)
        await trio.sleep(PAUSE_SECONDS)


async def drop_log(user: User) -> None:
    await user.raft.take_snapshot(keep_tail=False)


async def read(user: User, priced: list[str]) -> dict[str, Any]:
    while True:
        with suppress(user.unavailable, user.indeterminate):
            return await user.contents(priced)
        await trio.sleep(PAUSE_SECONDS)


ORDERS: dict[str, Any] = {
    one.__name__: one for one in (become_ready, compare, follow, drop_log, read)
}


async def main(kind: str, name: str, members: str) -> None:
    report("imported", quorum.__file__)
    servers = dict(member.split("=") for member in members.split(","))
    opening = open_class if kind == "class" else open_registry
    async with opening(name, servers) as user, trio.open_nursery() as nursery:
        for work in [write] * WRITERS + [watch] + [write_under_lock] * name.endswith("client"):
            nursery.start_soon(repeat, work, user)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            order, *arguments = json.loads(line)
            report("done", await ORDERS[order](user, *arguments))
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    trio.run(main, sys.argv[1], sys.argv[2], sys.argv[3])
