"""The program of `test_outdated_data`. Earlier releases ran it to write `old_data/`.

    python single_server.py class|sqlite|registry DIRECTORY ITEM stop|crash|backup

It adds an item to a cluster of one server, and prints all items. Then it stops cleanly, crashes,
or saves DIRECTORY.backup and stops.
"""

import os
import sys
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio
from attrs import Factory, define, frozen

import quorum
from quorum.batteries import Schedules, Table
from quorum.settings import load_settings
from quorumkit import free_ports

ITEMS = "abcd"
ADDRESS = f"127.0.0.1:{free_ports(1)[0]}"


@frozen
class Tags:
    flags: Any = None


@define
class Shop:
    rows: Table[int | str, Tags] = Factory(Table)

    @quorum.command
    def add(self, item: str) -> None:
        if not self.rows:  # only 0.6 accepts a mutable row and unsortable keys; they must survive
            self.rows.put(0, Tags(bytearray(1)))
        self.rows.put(item, Tags())


@asynccontextmanager
async def add_to_class(directory: str, item: str):
    async with quorum.serve(
        Shop(), name="ann", data_dir=directory, members=f"ann={ADDRESS}"
    ) as shop:
        await shop.do(Shop.add, item)
        assert Tags(bytearray(1)) == await shop.read(lambda it: it.rows[0])
        yield shop.server, await shop.read(lambda it: [key for key in ITEMS if key in it.rows])


@asynccontextmanager
async def add_to_sqlite(directory: str, item: str):
    """The library version concerns a database's schedules and locks, not its pages."""
    from quorum_sqlite.server import open_database  # noqa: PLC0415 - only this kind needs it

    given: Any = {"name": "ann", "data_dir": directory, "members": {"ann": ADDRESS}}
    async with (
        open_database(load_settings(default_cluster="shop", **given), None) as server,
        quorum.connect([ADDRESS], Schedules) as locks,
    ):
        await locks.do(Schedules.acquire, item, item, 3600.0)
        yield server, [key for key in ITEMS if not await locks.read(Schedules.is_free, key)]


@asynccontextmanager
async def add_to_registry(directory: str, item: str):
    import catalog  # noqa: PLC0415 - only this kind needs it

    config = catalog.AgentConfig(
        "ann", bind=ADDRESS, server=True, bootstrap_expect=1, data_dir=directory, cluster="shop"
    )
    async with catalog.open_catalog(config) as agent:
        await agent.wait_leader()
        await agent.put(item, b"")
        yield agent.server, await agent.keys("")


KINDS = {"class": add_to_class, "sqlite": add_to_sqlite, "registry": add_to_registry}


async def main(kind: str, directory: str, item: str, ending: str) -> None:
    async with KINDS[kind](directory, item) as (server, items):
        print("".join(items), flush=True)
        if ending == "crash":
            os._exit(0)
        if ending == "backup":
            await server.backup(Path(f"{directory}.backup"))


if __name__ == "__main__":
    clock = None
    if sys.argv[1] == "sqlite":
        from quorum_sqlite.server import LeaseClock

        clock = LeaseClock()
    trio.run(partial(main, *sys.argv[1:]), clock=clock)
