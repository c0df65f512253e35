"""One server of `quorum.sqlite` of release 0.3, for `python -m benchmarks sqlite --old PYTHON`.

The server that becomes the leader writes rows, and prints how many it has written in a second.
"""

# mypy: ignore-errors
# isort: skip_file

import os
import sys

import trio

from quorum import command, serve
from quorum.sqlite import Database


class Model(Database):
    """Keys and values."""

    schema = "CREATE TABLE model (key TEXT, value TEXT, UNIQUE(key))"

    @command
    def put(self, key: str, value: str) -> None:
        """Write one row."""
        self.db.execute("INSERT OR REPLACE INTO model (key, value) VALUES (?, ?)", (key, value))


async def main(name, directory, members, callers, seconds):
    rows = 0

    async def write():
        nonlocal rows
        while True:
            await replica.do(Model.put, os.urandom(16).hex(), os.urandom(512).hex())
            rows += 1

    async with serve(Model(), name=name, directory=directory, members=members) as replica:
        await replica.do(Model.put, name, "ready")
        if replica.server.is_leader:
            with trio.move_on_after(float(seconds)):
                async with trio.open_nursery() as nursery:
                    for _ in range(int(callers)):
                        nursery.start_soon(write)
            print(rows / float(seconds), flush=True)
        await trio.sleep_forever()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
