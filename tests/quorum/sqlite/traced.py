"""A program that `test_crashes.py` runs under strace, and a file system that replays its calls."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import trio
from attrs import define, field

from quorum.config import tuned
from tests.quorum.sqlite.shop import SMALL_LOG, Shop, ShopWithPrices, start_cluster, until

CALLS = "openat,mkdir,write,pwrite64,ftruncate,truncate,fsync,fdatasync,rename,unlink"
STRACE = ("strace", "-ff", "-ttt", "-z", "-y", "-xx", "-s", "10000000", "-e", CALLS)

ITEMS = [f"item {number}" for number in range(9)]

Image = dict[str, bytes]
"""The files of a data directory, by their paths in it."""


async def main(directory: Path) -> None:
    """Ann and bob upgrade, write and compact. Then bob returns from a pause, and gets a snapshot.

    It prints the number of items after each acknowledgement that depended on bob.
    """
    config = tuned(SMALL_LOG, snapshot_entries=5, tail_entries=0, election_timeout=2.0)
    async with trio.open_nursery() as nursery:
        cluster = await start_cluster(nursery, directory, ShopWithPrices, config=config)
        ann = cluster.replicas["ann"]

        async def add_with_bob(items: list[str]) -> None:
            for item in items:
                await ann.do(Shop.add, item)
                os.write(1, b"acknowledged %d\n" % (ITEMS.index(item) + 1))

        async def stop(name: str) -> None:
            if (leader := await cluster.leader()).id != "ann":
                await leader.transfer_leadership("ann")
            await cluster.settle()
            await cluster.stop(name)

        await until(lambda: all(each.statistics().vote_counts for each in cluster.servers.values()))
        await ann.do(Shop.run, [])
        await ann.server.upgrade(2)
        await stop("cem")
        await add_with_bob(ITEMS[:4])
        await cluster.start("cem")
        await stop("bob")
        for item in ITEMS[4:7]:
            await ann.do(Shop.add, item)
        await ann.server.take_snapshot()
        await cluster.start("bob")
        await stop("cem")
        assert cluster.servers["bob"].counters().snapshots_received
        await add_with_bob(ITEMS[7:])
        nursery.cancel_scope.cancel()


@define(eq=False)
class File:
    """The content of a file in the system's cache, and on the disk."""

    cached: bytearray = field(factory=bytearray)
    synced: bytes = b""


@define
class Replay:
    """The files below one directory, as the traced calls change them."""

    root: str
    acknowledged: int = 0
    names: dict[str, File] = field(factory=dict)
    synced_names: dict[str, File] = field(factory=dict)

    def crashes(self, trace: Path) -> Iterator[tuple[str, Image]]:
        """Yield what a crash after each call leaves, with a description."""
        threads = trace.parent.glob(f"{trace.name}.*")
        for line in sorted(line for path in threads for line in path.read_text().splitlines()):
            if (call := re.match(r"[\d.]+ +(\w+)\((.*)\) += ", line)) and self._perform(
                *call.groups()
            ):
                for kind, image in self._images():
                    yield f"{kind} after {line[:30]} in {trace}.*", image

    def _images(self) -> Iterator[tuple[str, Image]]:
        cached = {name: bytes(file.cached) for name, file in self.names.items()}
        synced = {name: file.synced for name, file in self.synced_names.items()}
        yield "a kill", cached
        yield "a power cut", synced
        yield "a power cut that keeps the names", {n: f.synced for n, f in self.names.items()}
        state = {name: data for name, data in cached.items() if name.startswith("state/")}
        log = {name: data for name, data in synced.items() if not name.startswith("state/")}
        yield "a power cut that keeps the database", state | log

    def _perform(self, call: str, arguments: str) -> bool:
        """Replay a call; return whether it concerns this directory."""
        texts = [
            bytes.fromhex(text.replace("\\x", ""))
            for text in re.findall(r'[<"]((?:\\x..)*)[>"]', arguments)
        ]
        if call == "write" and texts[1].startswith(b"acknowledged "):
            self.acknowledged = int(texts[1].split()[1])
            return True
        path = os.fsdecode(texts[call == "openat"])
        if not f"{path}/".startswith(f"{self.root}/") or re.search("-shm$|/lock$|/reserve$", path):
            return False
        name, last = os.path.relpath(path, self.root), arguments.rpartition(" ")[2]
        match call:
            case "openat" if "O_CREAT" in arguments:
                file = self.names.setdefault(name, File())
                if "O_TRUNC" in arguments:
                    file.cached.clear()
            case "pwrite64":
                data = self.names[name].cached
                data += bytes(max(0, int(last) - len(data)))
                data[int(last) : int(last) + len(texts[1])] = texts[1]
            case "ftruncate" | "truncate":
                file = self.names[name]
                file.cached = file.cached[: int(last)].ljust(int(last), b"\0")
            case "fsync" | "fdatasync":
                self._sync(name)
            case "rename":
                self.names[os.path.relpath(os.fsdecode(texts[1]), self.root)] = self.names.pop(name)
            case "unlink":
                del self.names[name]
            case _:
                assert call in ("openat", "mkdir"), f"{call} of {name} is not replayed"
                return False
        return True

    def _sync(self, name: str) -> None:
        if name in self.names:
            self.names[name].synced = bytes(self.names[name].cached)
            return
        folder = Path(name)
        others = {n: file for n, file in self.synced_names.items() if Path(n).parent != folder}
        self.synced_names = others | {
            n: f for n, f in self.names.items() if Path(n).parent == folder
        }


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]))
