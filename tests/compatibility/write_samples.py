"""Write the samples of a release anew: `python -m tests.compatibility.write_samples 0.12`.

Never do that for a release that is published; see `docs/contributing/compatibility.md`.
"""

from __future__ import annotations

import argparse
import base64
import gzip
import shutil
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import trio
from attrs import define, field

import catalog
import quorum
import rumor
from catalog.operator import KeyAction, Membership
from quorum.batteries import Dict
from rumor._trio.memory import MemoryNetwork
from tests.compatibility.exceptions import EXCEPTIONS, lines_of
from tests.compatibility.messages import WIRE

WIRE_SAMPLES = Path(__file__).with_name("wire")
SAMPLES = Path(__file__).parent / "samples"
FIRST_KEY, SECOND_KEY = b"1" * 32, b"2" * 32
"""Gossip keys: the one in the settings, and one that is only on the disk."""


@define
class Shop:
    """A replicated object with a field of its own and a ready-made part."""

    sold: list[str] = field(factory=list)
    prices: Dict[str, int] = field(factory=Dict)

    @quorum.command
    def sell(self, item: str, price: int) -> None:
        """Note a sale."""
        self.sold.append(item)
        self.prices.put(item, price)

    def sales(self) -> list[tuple[str, int | None]]:
        """Return the items with their prices, in the order of their sales."""
        return [(item, self.prices.get(item)) for item in self.sold]


SHOPS: dict[str, Any] = {"quorum": Shop}
"""The class of the state in each data directory."""


def open_shop(folder: Path, name: str) -> AbstractAsyncContextManager[quorum.Replica[Any]]:
    """Open the only server of a cluster, in one of the directories of `SHOPS`."""
    members, links = quorum.lowlevel.Members(["a"]), quorum.lowlevel.MemoryNetwork().link("a")
    storage = quorum.lowlevel.JournalStorage(
        folder / name, name="a", cluster="shop", members=members
    )
    return quorum.lowlevel.open_replica("a", SHOPS[name](), storage=storage, links=links)


def settings_of(folder: Path, name: str, **more: Any) -> catalog.AgentConfig:
    """Return the settings of the registry's only server, `s1`, or of a client agent."""
    if name == "s1":
        more |= {"server": True, "bootstrap_expect": 1}
    return catalog.AgentConfig(
        name,
        bind="127.0.0.1:0",
        data_dir=folder / f"catalog-{name}",
        encrypt=base64.b64encode(FIRST_KEY).decode(),
        **more,
    )


async def write_quorum(folder: Path) -> None:
    """Write one sale into a snapshot, and one into the journal after it.

    The directory is copied while the server runs, because a clean stop takes another snapshot.
    """
    for name, kind in SHOPS.items():
        async with open_shop(folder / "running", name) as shop:
            await shop.do(kind.sell, "pear", 3)
            await shop.server.take_snapshot()
            await shop.do(kind.sell, "plum", 2)
            shutil.copytree(folder / "running" / name, folder / name)
    shutil.rmtree(folder / "running")


async def write_catalog(folder: Path) -> None:
    """Write the data directories of a server and a client agent."""
    async with catalog.open_catalog(settings_of(folder, "s1")) as server:
        await server.wait_leader()
        async with catalog.open_catalog(settings_of(folder, "c1", join=[server.address])) as client:
            await client.register(catalog.Service("web", port=80, tags=["v1"]), keep=True)
            await client.put("before", b"in the snapshot")
            await client.acquire("lock", await client.create_session("c1", checks=()))
            assert server.server is not None
            await server.server.take_snapshot()
            await client.put("after", b"in the journal")
            await server.register(catalog.Service("db", port=5432), keep=True)
            await server.call(Membership.change_keys, KeyAction.INSTALL, SECOND_KEY)


async def write_gossip(folder: Path) -> None:
    """Write the snapshot of a member that knows one other."""
    port = MemoryNetwork().open_port
    async with rumor.open_agent("b", cluster="blue", open_port=port) as b:
        path = folder / "gossip-snapshot"
        async with rumor.open_agent(
            "a", cluster="blue", join=[b.address], open_port=port, snapshot=path
        ):
            pass


def write_wire() -> None:
    """Write the messages and the exceptions of all protocols."""
    for name, samples in WIRE.items():
        lines = [samples.encode(value).hex() + "\n" for value in samples.values]
        (WIRE_SAMPLES / name).write_text("".join(lines))
    for name, errors in EXCEPTIONS.items():
        (WIRE_SAMPLES / name).write_text("".join(f"{line}\n" for line in lines_of(errors)))


def shrink(folder: Path) -> None:
    """Delete the files that a server makes anew, and compress those that are mostly zeros."""
    for path in [*folder.rglob("reserve"), *folder.rglob("lock")]:
        path.unlink()
    for path in list(folder.rglob("journal-*")):
        path.with_name(f"{path.name}.gz").write_bytes(gzip.compress(path.read_bytes(), mtime=0))
        path.unlink()


def main() -> None:
    """Replace the folder of the release that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="for example 0.5")
    release = parser.parse_args().release
    if not release.replace(".", "", 1).isdigit():
        parser.error("a release is two numbers, such as 0.11")
    folder = SAMPLES / release
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    write_wire()
    for write in (write_quorum, write_catalog, write_gossip):
        trio.run(write, folder)
    shrink(folder)


if __name__ == "__main__":
    main()
