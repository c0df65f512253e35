"""One server of a replicated SQLite database; a node program like `benchmarks/node.py`.

Its table and its statement are those of `dqlite-benchmark`'s workload `kvwrite`.
"""

from __future__ import annotations

import argparse
import os
from functools import partial
from typing import Any

import trio

from benchmarks.node import Load, read_commands, say
from quorum import JournalStorage, Members, Replica, TcpLinks, command, connect, open_replica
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


async def serve(options: argparse.Namespace) -> None:
    """Run the server until its standard input ends."""
    addresses = {f"n{number}": at for number, at in enumerate(options.peers.split(","))}
    name, members = f"n{options.id}", Members(voters=tuple(addresses))
    host, _, port = addresses[name].rpartition(":")
    storage = JournalStorage(options.dir, node=name, cluster="benchmark", members=members)
    links = TcpLinks(name, "benchmark", listen=(host, int(port)), addresses=addresses)
    async with (
        open_replica(name, Model(), storage=storage, links=links) as replica,
        trio.open_nursery() as nursery,
    ):

        async def execute(order: dict[str, Any]) -> None:
            server = replica.server
            if order.pop("cmd") == "role":
                ready = server.is_leader and server.applied_index > 0
                say(ev="role", leader=ready, applied=server.applied_index, term=server.term)
            else:
                nursery.start_soon(partial(write, replica, addresses[name], **order))

        say(ev="ready")
        await read_commands(execute)
        nursery.cancel_scope.cancel()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--id", type=int, required=True, help="which of the peers this server is")
    parser.add_argument("--peers", required=True, help="host:port of every server, comma-separated")
    parser.add_argument("--dir", required=True, help="the data directory")
    trio.run(serve, parser.parse_args())


if __name__ == "__main__":
    main()
