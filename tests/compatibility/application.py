"""The application of `test_rolling_upgrade`. It also runs with the previous release of quorumkit.

    python application.py class|sqlite|registry NAME SERVERS APPLICATION_VERSION

A process whose name is in SERVERS (`a=host:port,...`) is a server, and any other one is a client.
All of them write all the time, and print what became of each write as a line of JSON. They carry
out the orders on their standard input, and stop cleanly when it ends. An unexpected error ends the
process, which fails the test.
"""

import json
import logging
import os
import sqlite3
import sys
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from itertools import count, cycle
from pathlib import Path
from typing import Any

import trio
from attrs import define, field, frozen

import catalog
import quorum
import rumor
from catalog import parts
from catalog.operator import Operator
from catalog.parts import Policy, Token, Tokens
from quorum.batteries import Dict, LeaseLost, Lock, Schedules, Table, hold
from quorum.health import check
from quorum.settings import load_settings

PAUSE_SECONDS = 0.5
SALES_PER_PAUSE = 400
"""A writer pauses once more for each so many sales. That keeps the state small, also if a busy
machine drags the test out: a large state is compared rarely, and the test waits for comparisons."""
WRITERS = 2
"""Tasks that write in each process. Their calls are sometimes sent together."""
RAFT = quorum.Config(heartbeat=0.2, election_timeout=2.0, disk_grace=30.0)
GOSSIP = rumor.Config.wan()
"""With these long timeouts, a busy machine does not look like a failed one."""
LONG_LEASE_SECONDS = 60
"""The lease of the lock that the first client holds from its start to its end."""


def report(event: str, *details: object) -> None:
    os.write(1, json.dumps([event, *details]).encode() + b"\n")


# The replicated class


@frozen
class Sale:
    place: int


@define
class Shop:
    sold: Table[str, Sale] = field(factory=Table)
    """Its keys are not inserted in sorted order, which the digests of the releases could show."""
    sales_count: int = 0
    prices: Dict[str, int] = field(factory=Dict)
    till: Lock = field(factory=Lock)
    office: Lock = field(factory=Lock)
    migrations: list[int] = field(factory=list)

    @quorum.command
    def sell(self, item: str) -> int:
        self.sales_count += 1
        self.sold.put(item, Sale(self.sales_count))
        return self.sales_count

    def sales(self) -> list[str]:
        items = sorted(self.sold, key=lambda item: self.sold[item].place)
        assert len(items) == self.sales_count, "an item was sold twice"
        return items

    def without_price(self, items: list[str]) -> list[str]:
        return [item for item in items if item not in self.prices]

    def migrated(self) -> list[int]:
        return self.migrations


@define
class NextShop(Shop):
    """It is deployed together with the new library. Its version 2 is not the library's."""

    @quorum.migration(2)
    def note_migration(self) -> None:
        self.migrations.append(2)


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
        async with hold(self.shop.part(lambda shop: shop.till), ttl=5) as token:
            yield int(token), lambda: token.seconds_left() > 0

    def locked_throughout(self):
        return hold(self.shop.part(lambda shop: shop.office), ttl=LONG_LEASE_SECONDS)

    async def watch(self):
        async for number in self.shop.part(lambda shop: shop.prices).watch(Dict.__len__):
            yield number

    async def contents(self, priced: list[str]) -> dict[str, Any]:
        return {
            "sold": await self.shop.read(Shop.sales),
            "without_price": await self.shop.read(Shop.without_price, priced),
            "migrations": await self.shop.read(Shop.migrated),
        }


def credentials(name: str) -> dict[str, Any]:
    """Return the certificate files, unless the test has set a secret."""
    if "QUORUM_SECRET" in os.environ:
        return {}
    own, clients = f"{name}.pem", "first-client,second-client"
    return {"tls": quorum.Tls(ca="ca.pem", cert=own, key=own, clients=clients)}


def connect(name: str, servers: dict[str, str], kind: type) -> Any:
    return quorum.connect(map("=".join, servers.items()), kind, **credentials(name))


@asynccontextmanager
async def open_class(name: str, servers: dict[str, str], version: int):
    shop = NextShop() if version == 2 else Shop()
    opening: Any = (
        quorum.serve(
            shop,
            name=name,
            members=servers,
            raft=RAFT,
            cluster="shop",
            data_dir=name,
            **credentials(name),
        )
        if name in servers
        else connect(name, servers, Shop)
    )
    async with opening as handle:
        yield ShopUser(handle)


# SQLite


class DatabaseUser:
    """What a server or a client does with the database. Its locks are those of the schedules."""

    unavailable, indeterminate = quorum.Unavailable, quorum.Indeterminate
    lock_lost = (LeaseLost,)

    def __init__(self, databases: list[str], schedules: Any, raft: Any) -> None:
        self.databases, self.schedules, self.raft = cycle(databases), schedules, raft

    async def run(self, statement: str, *values: str) -> list[Any]:
        return await trio.to_thread.run_sync(self._run, next(self.databases), statement, values)

    def _run(self, database: str, statement: str, values: tuple[str, ...]) -> list[Any]:
        from quorum_sqlite import is_outcome_unknown  # noqa: PLC0415 - only this kind needs it

        try:
            with closing(sqlite3.connect(f"file:{database}?mode=rw", uri=True)) as db, db:
                db.execute("CREATE TABLE IF NOT EXISTS sold (place INTEGER PRIMARY KEY, item)")
                db.execute("CREATE TABLE IF NOT EXISTS prices (item PRIMARY KEY)")
                return [value for (value,) in db.execute(statement, values)]
        except sqlite3.OperationalError as error:
            kind = self.indeterminate if is_outcome_unknown(error) else self.unavailable
            raise kind(str(error)) from error

    async def sell(self, item: str) -> int:
        (place,) = await self.run("INSERT INTO sold VALUES (NULL, ?) RETURNING place", item)
        return int(place)

    async def set_price(self, item: str) -> None:
        await self.run("INSERT INTO prices VALUES (?)", item)

    @asynccontextmanager
    async def locked(self):
        async with hold(self.schedules, name="till", ttl=5) as token:
            yield int(token), lambda: token.seconds_left() > 0

    def locked_throughout(self):
        return hold(self.schedules, name="office", ttl=LONG_LEASE_SECONDS)

    async def watch(self):
        """A database has no watches, so this process watches a lock that it takes and releases."""
        name, token = next(items), 0
        async for is_free in self.schedules.watch(Schedules.is_free, name):
            yield is_free
            if is_free:
                token, _ = await self.schedules.do(Schedules.acquire, name, name, 60.0)
            else:
                await self.schedules.do(Schedules.release, name, token)

    async def contents(self, priced: list[str]) -> dict[str, Any]:
        return {
            "sold": await self.run("SELECT item FROM sold ORDER BY place"),
            "without_price": sorted({*priced} - {*await self.run("SELECT item FROM prices")}),
        }


@asynccontextmanager
async def open_sqlite(name: str, servers: dict[str, str], _version: int):
    from quorum_sqlite.server import open_database  # noqa: PLC0415 - only this kind needs it

    async with AsyncExitStack() as stack:
        raft, databases = (
            None,
            [f"{server}.db" for server in ([name] if name in servers else servers)],
        )
        if name in servers:
            given: Any = {"name": name, "members": servers, "raft": RAFT, "data_dir": name}
            settings = load_settings(default_cluster="sqlite", **given, **credentials(name))
            raft = await stack.enter_async_context(open_database(settings, Path(*databases)))
        schedules = await stack.enter_async_context(connect(name, servers, Schedules))
        yield DatabaseUser(databases, schedules, raft)


# The registry

ROOT_TOKEN, APPLICATION_TOKEN = (f"{digit * 8}-1111-1111-1111-111111111111" for digit in "ab")
POLICY = Policy(
    "cccccccc-1111-1111-1111-111111111111",
    "shop",
    """
    feature "shop" { policy = "write" }
    key_prefix "" { policy = "write" }
    session_prefix "" { policy = "write" }
    node "till" { policy = "write" }
    service "shop" { policy = "write" }
    node_prefix "" { policy = "read" }
    """,
)
ACCESS = catalog.AccessConfig(
    gossip_services=("spread",),
    enabled=True,
    default_policy="deny",
    initial_management=ROOT_TOKEN,
    agent=ROOT_TOKEN,
)
SPREAD_INSTANCES = 60
GOSSIP_KEY = "A" * 43 + "="
for_the_shop = catalog.needs(catalog.Need("shop", catalog.WRITE))


@define
class ShopRegistry(catalog.Registry):
    sold: list[str] = field(factory=list)
    offices: catalog.KeptTable[str] = field(factory=catalog.KeptTable)

    @for_the_shop
    @quorum.command
    def sell(self, item: str) -> int:
        self.sold.append(item)
        return len(self.sold)

    @for_the_shop
    @quorum.command
    def occupy(self, office: str, holder: catalog.Holder) -> None:
        self.offices.hold(office, office, holder, ttl=LONG_LEASE_SECONDS)

    @for_the_shop
    def sales(self) -> list[str]:
        return list(self.sold)


class RegistryUser:
    """What a server, a client agent or a client does with the registry. Prices are keys."""

    unavailable, indeterminate = catalog.Unavailable, catalog.Indeterminate
    lock_lost = (catalog.SessionLost, catalog.Refused)
    """A session ends, or is refused, while gossip says that its node has failed."""

    def __init__(self, registry: Any) -> None:
        self.registry, self.anonymous = registry.with_token(APPLICATION_TOKEN), registry

    @property
    def raft(self) -> Any:
        return self.anonymous.server

    async def wait_for_token(self) -> None:
        while True:
            with suppress(quorum.Denied, catalog.Unavailable):
                await self.registry.read(ShopRegistry.sales)
                return
            await trio.sleep(PAUSE_SECONDS)

    async def sell(self, item: str) -> int:
        return int(await self.registry.do(ShopRegistry.sell, item))

    async def set_price(self, item: str) -> None:
        """A second application of this command would raise `Refused`."""
        await self._register_briefly(item)
        await self.registry.put(f"prices/{item}", b"5", cas=0)

    async def _register_briefly(self, item: str) -> None:
        """This asks for a compact outcome, which the caller expands."""
        steps: list[parts.Step] = [
            parts.RegisterNode(catalog.Node("till", "127.0.0.1")),
            parts.RegisterService("till", catalog.Service("shop", item)),
            parts.DeregisterService("till", item),
        ]
        outcome = await self.registry.transact(steps)
        assert outcome.parts[1].values[0].service.id == item

    @asynccontextmanager
    async def locked(self):
        async with self.registry.lock("till", ttl=10, lock_delay=1) as held:
            yield held.token.lock_index, lambda: not held.lost

    def locked_throughout(self):
        return self.registry.keep(ShopRegistry.occupy, "office", exclusive=True)

    async def watch(self):
        async with self.registry.subscribe_keys("prices/") as prices:
            async for _ in prices:
                yield len(prices.view)

    async def contents(self, priced: list[str]) -> dict[str, Any]:
        with suppress(quorum.Denied):
            await self.anonymous.put("stolen", b"")
            raise AssertionError("a caller without a token may write")
        keys = set(await self.registry.keys("prices/"))
        shops = await self.registry.lookup("shop", healthy=False)
        return {
            "sold": await self.registry.read(ShopRegistry.sales),
            "without_price": [item for item in priced if f"prices/{item}" not in keys],
            "services": sorted(instance.service.id for instance in shops.instances),
        }


@asynccontextmanager
async def open_registry(name: str, servers: dict[str, str], _version: int):
    addresses, files = list(servers.values()), [Path("ca.pem"), *[Path(f"{name}.pem")] * 2]
    tls: dict[str, Any] = {} if "QUORUM_SECRET" in os.environ else {"encrypt": GOSSIP_KEY}
    if tls:
        tls["tls"] = quorum.Tls(ca=files[0], cert=files[1], key=files[2])
    if name.endswith("client"):
        options = {"timeout": 60, **credentials(name)}
        async with catalog.connect(addresses, ShopRegistry, wait=True, **options) as client:
            await (user := RegistryUser(client)).wait_for_token()
            yield user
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
        acl=ACCESS,
        **tls,
    )
    async with catalog.open_catalog(config, ShopRegistry()) as agent:
        user = RegistryUser(agent)
        if is_first_start and name == min(servers):
            await create_token(agent.with_token(ROOT_TOKEN))
        await user.wait_for_token()
        if is_first_start:  # later, the agent must find the service in its directory
            with suppress(catalog.Unavailable, catalog.Indeterminate):  # the agent repeats it
                await user.registry.register(catalog.Service("shop", id=name, port=80), keep=True)
        yield user


async def create_token(manager: Any) -> None:
    token = Token(POLICY.id, APPLICATION_TOKEN, policies=[POLICY.id])
    while True:  # until the cluster has formed
        with suppress(quorum.Denied, catalog.Unavailable, catalog.Indeterminate):
            await manager.do(Tokens.set_policy, POLICY)
            await manager.do(Tokens.set_token, token)
            return
        await trio.sleep(PAUSE_SECONDS)


# The work of each process

User = ShopUser | DatabaseUser | RegistryUser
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


async def hold_throughout(user: User) -> None:
    """If the lock is lost, the error ends the process."""
    async with user.locked_throughout():
        report("holding")
        await trio.sleep_forever()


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


async def library_version(user: RegistryUser) -> tuple[int, str]:
    version, text = await user.registry.with_token(ROOT_TOKEN).call(Operator.library_version)
    return version, text


async def spread(user: RegistryUser, name: str) -> None:
    """Publish 90 kB by gossip, so that three servers have a state of over 256 KiB."""
    meta = {f"key{number}": "x" * 500 for number in range(3)}
    for number in range(SPREAD_INSTANCES):
        service = catalog.Service("spread", f"{name}-{number}", meta=meta, replication="gossip")
        await user.anonymous.with_token(ROOT_TOKEN).register(service, keep=True)


async def see_spread(user: RegistryUser, servers: int) -> None:
    while True:
        with suppress(user.unavailable):
            found = await user.anonymous.with_token(ROOT_TOKEN).lookup("spread", healthy=False)
            if len(found.instances) == servers * SPREAD_INSTANCES:
                return
        await trio.sleep(10 * PAUSE_SECONDS)


ORDERS: dict[str, Any] = {
    function.__name__: function
    for function in (
        become_ready,
        compare,
        follow,
        drop_log,
        read,
        library_version,
        spread,
        see_spread,
    )
}
OPENINGS: dict[str, Any] = {"class": open_class, "sqlite": open_sqlite, "registry": open_registry}


async def main(kind: str, name: str, members: str, version: str) -> None:
    report("imported", quorum.__file__)
    servers = dict(member.split("=") for member in members.split(","))
    async with OPENINGS[kind](name, servers, int(version)) as user, trio.open_nursery() as nursery:
        if name == "first-client":
            nursery.start_soon(repeat, hold_throughout, user)
        for work in [write] * WRITERS + [watch] + [write_under_lock] * name.endswith("client"):
            nursery.start_soon(repeat, work, user)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            order, *arguments = json.loads(line)
            report("done", await ORDERS[order](user, *arguments))
        nursery.cancel_scope.cancel()


def clock_for(kind: str) -> trio.abc.Clock | None:
    if kind != "sqlite":
        return None
    from quorum_sqlite.server import LeaseClock  # noqa: PLC0415 - only this kind needs it

    return LeaseClock()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    trio.run(partial(main, *sys.argv[1:]), clock=clock_for(sys.argv[1]))
