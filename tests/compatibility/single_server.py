"""The program of `test_outdated_data`: starts a cluster of one server, and writes to it.

Usage: python single_server.py class|sqlite|registry DIRECTORY
"""

import sys
from typing import Any

import trio
from attrs import Factory, define, frozen

import quorum
from quorum.batteries import Schedules, Table
from quorum.settings import load_settings
from quorumkit import free_ports

ADDRESS = f"127.0.0.1:{free_ports(1)[0]}"


@frozen
class Tags:
    flags: Any = None


@define
class Shop:
    rows: Table[int | str, Tags] = Factory(Table)

    @quorum.command
    def add(self, item: str) -> None:
        self.rows.put(item, Tags())


async def add_to_class(directory: str, item: str):
    async with quorum.serve(
        Shop(), name="ann", data_dir=directory, members=f"ann={ADDRESS}"
    ) as shop:
        await shop.do(Shop.add, item)


async def add_to_sqlite(directory: str, item: str):
    """The library version concerns a database's schedules and locks, not its pages."""
    from quorum_sqlite.server import open_database  # noqa: PLC0415 - only this kind needs it

    given: Any = {"name": "ann", "data_dir": directory, "members": {"ann": ADDRESS}}
    async with (
        open_database(load_settings(default_cluster="shop", **given), None),
        quorum.connect([ADDRESS], Schedules) as locks,
    ):
        await locks.do(Schedules.acquire, item, item, 3600.0)


async def add_to_registry(directory: str, item: str):
    import catalog  # noqa: PLC0415 - only this kind needs it

    config = catalog.AgentConfig(
        "ann", bind=ADDRESS, server=True, bootstrap_expect=1, data_dir=directory, cluster="shop"
    )
    async with catalog.open_catalog(config) as agent:
        await agent.wait_leader()
        await agent.put(item, b"")


KINDS = {"class": add_to_class, "sqlite": add_to_sqlite, "registry": add_to_registry}


if __name__ == "__main__":
    clock = None
    if sys.argv[1] == "sqlite":
        from quorum_sqlite.server import LeaseClock

        clock = LeaseClock()
    trio.run(KINDS[sys.argv[1]], sys.argv[2], "item", clock=clock)
