"""The program of `test_work_reports`: a server whose commands are slow, or its client.

Usage: python busy_counter.py ADDRESS [DATA_DIRECTORY]
"""

import sys
import time

import trio
from attrs import define

import quorum

CALLS = 50


@define
class Counter:
    value: int = 0

    @quorum.command
    def add(self) -> None:
        time.sleep(0.012)  # enough for a report with each reply
        self.value += 1

    def get(self) -> int:
        return self.value


async def serve(address: str, directory: str) -> None:
    async with quorum.serve(Counter(), name="ann", data_dir=directory, members=f"ann={address}"):
        await trio.sleep_forever()


async def call(address: str) -> None:
    """Make a burst of writes, and print the value that a watch and a read then have."""
    async with quorum.connect(address, timeout=60) as counter, trio.open_nursery() as nursery:
        async for value in counter.watch(Counter.get):
            if value == CALLS:
                print(value, await counter.read(Counter.get))
                break
            for _ in range(0 if value else CALLS):
                nursery.start_soon(counter.do, Counter.add)


if __name__ == "__main__":
    if sys.argv[2:]:
        trio.run(serve, sys.argv[1], sys.argv[2])
    else:
        trio.run(call, sys.argv[1])
