"""A node program for etcd with an asyncio client. Needs `aetcd` and an etcd server.

Each node starts an etcd server with default settings and connects to it. The callers therefore talk
directly to the leader, from a separate process. With `--connect`, the node is only a client. Reads
are linearizable, and values are order records encoded as JSON.
"""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from itertools import cycle
from time import perf_counter, sleep

import aetcd  # type: ignore[import-untyped,import-not-found,unused-ignore]

from benchmarks.peers.etcd_server import etcd_command
from benchmarks.raft.application import Application
from benchmarks.raft.orders import ORDER, Order, from_json, to_json
from quorum._cli.bench_harness.load import node_parser, node_settings, orders, run_load, say
from quorumkit import free_ports


def wait_healthy(port: int) -> None:
    """Poll the health check, which makes a linearizable read. gRPC would back off for a second."""
    while True:
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/health")
            if connection.getresponse().status == HTTPStatus.OK:
                return
        sleep(0.02)


async def obey(name: str, port: int) -> None:
    """Execute the orders `role`, `load`, `lread` and `catch_up`, and those of `Application`."""
    started = perf_counter()
    keys = cycle([b"key-%04d" % number for number in range(1000)])

    async def read() -> Order | None:
        found = await client.get(next(keys))
        return from_json(found.value) if found else None

    async with aetcd.Client("127.0.0.1", port) as client:
        requests = {
            "load": lambda: client.put(next(keys), to_json(ORDER)),
            "lread": read,
        }
        application = Application(requests["load"])
        async for order in orders():
            if order["cmd"] == "role":
                leader = None
                with suppress(aetcd.ClientError):
                    leader = (await client.status()).leader
                say(
                    ev="role",
                    leader=leader is not None and leader.name == name,
                    address=f"127.0.0.1:{port}",
                )
            elif order["cmd"] == "catch_up":
                await asyncio.to_thread(wait_healthy, port)
                say(ev="catch_up", seconds=perf_counter() - started)
            elif order["cmd"] in requests:
                await run_load(requests[order["cmd"]], order)
            else:
                await application.obey(order)


def main() -> None:
    parser = node_parser(__doc__)
    parser.add_argument("--connect", metavar="HOST:PORT", help="be a client of this server")
    options = parser.parse_args()
    if options.connect:
        asyncio.run(obey("", int(options.connect.rpartition(":")[2])))
        return
    (port,) = free_ports(1)
    command = etcd_command(**node_settings(options), clients=f"127.0.0.1:{port}")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as etcd:
        try:
            asyncio.run(obey(f"n{options.id}", port))
        finally:
            etcd.kill()


if __name__ == "__main__":
    main()
