"""Write the samples of a release anew: `python -m tests.compatibility.write_samples 0.2`.

Never do that for a release that is published; see `docs/compatibility.md`.
"""

from __future__ import annotations

import argparse
import base64
import shutil
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import trio
from attrs import define, field

import catalog
import quorum
import rumor
from quorum.batteries import Dict
from rumor.trio.memory import MemoryNetwork
from tests.compatibility.messages import WIRE

SAMPLES = Path(__file__).parent / "samples"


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


def open_shop(folder: Path) -> AbstractAsyncContextManager[quorum.Replica[Shop]]:
    """Open the only server of a cluster, whose files are small."""
    storage = quorum.JournalStorage(
        folder / "quorum", node="a", cluster="shop", members=quorum.Members(["a"]), fill_bytes=4096
    )
    return quorum.open_replica("a", Shop(), storage=storage, links=quorum.MemoryNetwork().link("a"))


def open_registry(folder: Path) -> AbstractAsyncContextManager[catalog.Agent]:
    """Open the only server of a registry."""
    config = catalog.AgentConfig(
        "s1",
        server=True,
        bootstrap_expect=1,
        bind="127.0.0.1:0",
        data_dir=folder / "catalog",
        encrypt=base64.b64encode(bytes(range(32))).decode(),
    )
    return catalog.open_catalog(config)


async def write_quorum(folder: Path) -> None:
    """Write one sale into a snapshot, and one into the journal after it."""
    async with open_shop(folder) as shop:
        await shop.do(Shop.sell, "pear", 3)
        await shop.server.take_snapshot()
        await shop.do(Shop.sell, "plum", 2)


async def write_catalog(folder: Path) -> None:
    """Write a service and a key into a data directory."""
    async with open_registry(folder) as agent:
        await agent.wait_leader()
        await agent.register(catalog.Service("web", port=80, tags=["v1"]), keep=True)
        await agent.put("colour", b"blue")


async def write_gossip(folder: Path) -> None:
    """Write the snapshot of a member that knows one other."""
    port = MemoryNetwork().open_port
    async with rumor.open_agent("b", cluster="blue", open_port=port) as b:
        path = folder / "gossip-snapshot"
        async with rumor.open_agent(
            "a", cluster="blue", seeds=[b.address], open_port=port, snapshot=path
        ):
            pass


def write_wire(folder: Path) -> None:
    """Write the messages of all protocols."""
    (folder / "wire").mkdir()
    for name, samples in WIRE.items():
        lines = [samples.encode(value).hex() + "\n" for value in samples.values]
        (folder / "wire" / name).write_text("".join(lines))


def main() -> None:
    """Replace the folder of the release that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="for example 0.2")
    release = parser.parse_args().release
    if not release.replace(".", "", 1).isdigit():
        parser.error("a release is two numbers, such as 0.2")
    folder = SAMPLES / release
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    write_wire(folder)
    for write in (write_quorum, write_catalog, write_gossip):
        trio.run(write, folder)


if __name__ == "__main__":
    main()
