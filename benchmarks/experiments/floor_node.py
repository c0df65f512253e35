r"""The messages, syncs and task switches of a Raft round on trio, without any Raft.

    python -m benchmarks compare --against hashicorp \
        --against "floor=python -m benchmarks.experiments.floor_node"

Node 0 sends each batch of requests to node 1, and wakes the callers when that answers. For writes
both sync the batch first, in a thread. Node 2 does nothing. There is no log, no encoding and no
timer, so this shows how much of the distance to a peer is due to Python and trio alone.
"""

from __future__ import annotations

import argparse
import gc
import socket
from collections.abc import Awaitable
from functools import partial
from itertools import repeat
from pathlib import Path
from typing import Any

import trio
from trio.lowlevel import wait_readable

from benchmarks.node import Load, read_commands
from quorum.bench.load import node_parser, say
from quorum.storage.disk import RealDisk
from quorum.storage.worker_thread import WorkerThread
from quorum.trio.futures import Waiter

FILE_BYTES = 8 << 20


class Floor:
    """One end of the connection, and its file."""

    def __init__(self, directory: Path) -> None:
        self._file = RealDisk().create(directory / "floor")
        self._file.write_at(bytes(FILE_BYTES), 0)
        self._file.sync()
        self._thread = WorkerThread("floor")
        self._offset = self._size = 0
        self._callers: list[Waiter] = []
        self._idle = Waiter()

    def request(self, size: int) -> Awaitable[object]:
        """Wait for the next round; `size` is 0 for a read."""
        if not self._callers:
            self._idle.settle(None)
        self._size += size
        self._callers.append(waiter := Waiter())
        return waiter.wait()

    async def lead(self, link: socket.socket) -> None:
        """Run one round after the other."""
        while True:
            if not self._callers:
                self._idle = Waiter()
                await self._idle.wait()
            callers, size, self._callers, self._size = self._callers, self._size, [], 0
            link.sendall(size.to_bytes(4) + bytes(size))
            if size:
                self._store(bytes(size))
            await wait_readable(link)
            link.recv(1)
            Waiter.settle_each(callers, repeat(None))

    async def follow(self, link: socket.socket) -> None:
        """Answer each round."""
        while True:
            await wait_readable(link)
            if size := int.from_bytes(link.recv(4)):
                self._store(link.recv(size, socket.MSG_WAITALL))
            link.send(b"1")

    def _store(self, data: bytes) -> None:
        def write() -> None:
            self._file.write_at(data, self._offset)
            self._file.sync()

        self._thread.start(write).ends_within(60)
        self._offset = (self._offset + len(data)) % FILE_BYTES


async def serve(options: argparse.Namespace) -> None:
    """Connect the first two nodes, and obey the commands of `benchmarks/node.py`."""
    floor = Floor(options.dir)

    async def obey(command: dict[str, Any]) -> None:
        kind, size = command.pop("cmd"), command.pop("size", 0)
        if kind == "role":
            say(ev="role", leader=options.id == 0)
        else:
            load = Load(partial(floor.request, size if kind == "load" else 0))
            nursery.start_soon(partial(load.run, **command))

    async with trio.open_nursery() as nursery:
        if options.id < 2:
            host, _, port = options.peers.split(",")[0].rpartition(":")
            if options.id == 0:
                link, _ = socket.create_server((host, int(port))).accept()
            else:
                while (link := socket.socket()).connect_ex((host, int(port))):  # noqa: ASYNC110
                    await trio.sleep(0.05)
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            nursery.start_soon(floor.follow if options.id else floor.lead, link)
        gc.freeze()
        say(ev="ready")
        await read_commands(obey)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(serve, node_parser(__doc__).parse_args())
