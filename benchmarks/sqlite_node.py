"""One server of a replicated SQLite database; a node program like `benchmarks/node.py`.

Its table and its statement are those of `dqlite-benchmark`'s workload `kvwrite`.
"""

from __future__ import annotations

import argparse
import os
from functools import partial
from typing import Any

import trio

from benchmarks.node import Load, read_commands
from quorum import Replica, command, connect, serve
from quorum.bench.load import node_parser, node_settings, say
from quorum.sqlite import Database

KEY_BYTES = 32


class Model(Database):
    """Keys and values."""

    schema = "CREATE TABLE model (key TEXT, value TEXT, UNIQUE(key))"

    @command
    def put(self, key: str, value: str) -> None:
        """Write one row."""
        self.db.execute("INSERT OR REPLACE INTO model (key, value) VALUES (?, ?)", (key, value))


async def write(
    replica: Replica[Model], address: str, *, size: int, client: bool, **loop: Any
) -> None:
    """Write rows with random keys, directly or through a client's connection."""
    async with connect(address) as remote:
        do = remote.do if client else replica.do
        await Load(
            lambda: do(Model.put, os.urandom(KEY_BYTES // 2).hex(), os.urandom(size // 2).hex())
        ).run(**loop)


async def obey(options: argparse.Namespace) -> None:
    """Run the server until its standard input ends."""
    address = options.peers.split(",")[options.id]
    async with (
        serve(Model(), **node_settings(options)) as replica,
        trio.open_nursery() as nursery,
    ):

        async def execute(order: dict[str, Any]) -> None:
            server = replica.server
            if order.pop("cmd") == "role":
                ready = server.is_leader and server.applied_index > 0
                say(ev="role", leader=ready, applied=server.applied_index, term=server.term)
            else:
                nursery.start_soon(partial(write, replica, address, **order))

        say(ev="ready")
        await read_commands(execute)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(obey, node_parser(__doc__).parse_args())
