"""Two releases of a small database, and a cluster on real disks, for the tests in this folder."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from random import Random
from typing import Any

import trio
from attrs import define, field

from quorum import (
    Config,
    Entries,
    JournalStorage,
    Members,
    command,
    encode,
    migration,
    open_replica,
)
from quorum.config import Tuning
from quorum.objects.replicated_object import with_sessions
from quorum.sqlite import Database
from quorum.testing.cluster import Cluster

NAMES = ("ann", "bob", "cem")

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"

SMALL_LOG = Config(tail_entries=2, campaign_at_start=True, tuning=Tuning(snapshot_entries=10))


class Shop(Database):
    """Items with names. A name may occur twice, so that a repeated command shows."""

    schema = """
        CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
        CREATE TABLE codes (code TEXT UNIQUE);
    """

    @command
    def add(self, name: str) -> int:
        """Add an item, and return its ID."""
        return self.db.execute("INSERT INTO items (name) VALUES (?)", (name,)).lastrowid or 0

    @command
    def run(self, statements: list[str], *, catch: bool = False) -> list[list[Any]]:
        """Run statements, and return the rows of the last. With `catch` ignore their errors."""
        rows = []
        for statement in statements:
            try:
                rows = [list(row) for row in self.db.execute(statement)]
            except sqlite3.Error:
                if not catch:
                    raise
        return rows

    def names(self) -> list[str]:
        """Return the names, oldest first."""
        return [name for (name,) in self.db.execute("SELECT name FROM items ORDER BY id")]

    def select(self, sql: str) -> list[list[Any]]:
        """Return the rows of any query."""
        return [list(row) for row in self.db.execute(sql)]


class ShopWithPrices(Shop):
    """The second release. Its migration fails if it runs twice."""

    @migration(2)
    def add_prices(self) -> None:
        """Add a column."""
        self.db.executescript("ALTER TABLE items ADD price; UPDATE items SET price = length(name)")

    @command(since=2)
    def set_price(self, name: str, price: int) -> None:
        """Change the price of an item."""
        self.db.execute("UPDATE items SET price = ? WHERE name = ?", (price, name))


@define
class DiskCluster(Cluster[Any]):
    """Servers with real data directories. They apply whole runs, and their errors are recorded."""

    failures: dict[str, Exception] = field(factory=dict)

    def failed(self, name: str, error: Exception) -> None:
        """Record the error for the test."""
        self.failures[name] = error

    @asynccontextmanager
    async def _open(self, name: str) -> AsyncIterator[Any]:
        if hasattr(self.machines[name], "apply"):
            async with Cluster._open(self, name) as server:
                yield server
            return
        parts: dict[str, Any] = {
            "storage": self.storages[name],
            "links": self.links[name],
            "random": Random(name),
        }
        async with open_replica(name, self.machines[name], config=self.config, **parts) as replica:
            self.replicas[name] = replica
            yield replica.server


async def start_cluster(
    nursery: trio.Nursery,
    directory: Path,
    make: Callable[[], Any] = Shop,
    *,
    names: tuple[str, ...] = NAMES,
    config: Config = SMALL_LOG,
) -> DiskCluster:
    """Start servers in subfolders. A server with another name waits to be added."""
    members = Members(voters=names)

    def make_storage(name: str) -> JournalStorage:
        founders = members if name in names and not (directory / name).exists() else None
        place: dict[str, Any] = {"node": name, "cluster": "shop", "members": founders}
        return JournalStorage(directory / name, fill_bytes=1 << 14, **place)

    cluster = DiskCluster(nursery, make, members, config, make_storage=make_storage)
    await cluster.start()
    return cluster


async def until(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    with trio.fail_after(30):
        while not condition():  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.01)


def change_file(directory: Path, sql: str) -> None:
    """Change a server's database behind its back."""
    (path,) = directory.glob("state/database-*.sqlite")
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(sql)


# One machine, without a server.

ADD = "INSERT INTO items (name) VALUES ('{}')".format


def closed(kind, **limits) -> Any:
    """Return a machine that has not opened its database."""
    return with_sessions(kind(), **limits)


def start(directory=None, kind=Shop, **limits):
    """Return an open machine."""
    machine = closed(kind, **limits)
    machine.open(directory)
    return machine


def apply(machine, first, *payloads):
    """Apply one run, with one second between its entries."""
    count = len(payloads)
    stamps = tuple(range(1000 * first, 1000 * (first + count), 1000))
    return machine.apply(Entries(first, (1,) * count, stamps, bytes(count), payloads))


def run(*statements, catch=False):
    """Return a command that runs these statements."""
    return encode(Shop.run, list(statements), catch=catch)


def names(machine):
    """Return the committed names."""
    return machine.machine.look(Shop.names)


def select(machine, sql):
    """Return the rows of a query."""
    return machine.machine.look(lambda shop: shop.select(sql))
