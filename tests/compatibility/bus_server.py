"""A server of either release on a user's own link. As leader it writes, reports and hands over.

Usage: python bus_server.py PATH_OF_BUS_LINK NAME PORTS_AS_JSON
"""

import json
import runpy
import socket
import sys
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

import quorum
from quorum.batteries import Counter


@asynccontextmanager
async def udp(ports, name, arrived):
    async def receive():
        while True:
            await trio.lowlevel.wait_readable(port)
            arrived(port.recv(65_536))

    with socket.socket(type=socket.SOCK_DGRAM) as port:
        port.bind(("127.0.0.1", ports[name]))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            yield lambda to, frame: port.sendto(frame, ("127.0.0.1", ports[to]))


async def main(example, name, ports):
    link = runpy.run_path(example)["BusLink"](name, "test", partial(udp, ports))
    members = quorum.lowlevel.Members(ports)
    storage = quorum.lowlevel.JournalStorage(name, cluster="test", members=members, name=name)
    async with quorum.lowlevel.open_replica(
        name, Counter(), storage=storage, links=link
    ) as counter:
        while True:
            await trio.sleep(0.3)
            if counter.server.statistics().vote_counts:
                print('["votes"]', flush=True)
            if counter.server.is_leader:
                with suppress(quorum.QuorumError):
                    print(json.dumps(["led", await counter.do(Counter.add, 1)]), flush=True)
                    await counter.server.transfer_leadership()


if __name__ == "__main__":
    trio.run(main, sys.argv[1], sys.argv[2], json.loads(sys.argv[3]))
