"""Clients that keep dialing a cluster without a leader must not prevent its election.

One task stands for all clients, because a thousand real ones need more than a core. It replays the
first bytes of a real client, at the lowest rate that the dialer's rules give.
"""

from __future__ import annotations

import signal
import socket
import sys
from collections import deque
from contextlib import suppress

import pytest
import trio

import catalog
import quorum
from benchmarks.load.fleet import Shop, open_fleet
from quorumkit import allow_open_files, background_tasks
from quorumkit._net.addresses import format_address, parse_address
from quorumkit._tls.secret import new_secret

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="it reads CPU times from /proc"),
]

CLIENTS = 1000
REDIAL_SECONDS = 4.25
GIVE_UP_SECONDS = 3.0
CORE_SHARE = 0.25
PATIENCE_SECONDS = 60.0
"""Without separate queues, the outage lasts as long as the flood."""


async def first_bytes_of_a_client(connect, secret):
    async def call(address):
        async with connect(address, secret=secret) as client:
            await client.status()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, background_tasks() as nursery:
        nursery.start_soon(call, format_address(listener.socket.getsockname()))
        async with await listener.accept() as stream:
            data = b""
            while len(data) < 100:  # the magic may come before the first message of TLS
                data += await stream.receive_some()
            return data


async def flood(addresses, first_bytes):
    attempts = deque()
    due = trio.current_time()
    try:
        while True:
            await trio.sleep(0.02)
            while due < trio.current_time():
                due += REDIAL_SECONDS / CLIENTS
                attempts.extend((due, dial(address, first_bytes)) for address in addresses)
            while attempts and attempts[0][0] + GIVE_UP_SECONDS < trio.current_time():
                attempts.popleft()[1].close()
    finally:
        for _, caller in attempts:
            caller.close()


def dial(address, first_bytes):
    caller = socket.socket()
    caller.setblocking(False)
    caller.connect_ex(parse_address(address))
    with suppress(OSError):
        caller.send(first_bytes)
    return caller


async def limit_cpu(server):
    """Pause a process whenever it has used its share, as Kubernetes does."""
    allowed = server.cpu()
    try:
        while True:
            started_at = trio.current_time()
            await trio.sleep(0.01)
            allowed += CORE_SHARE * (trio.current_time() - started_at)
            allowed = min(allowed, server.cpu() + CORE_SHARE * 0.1)
            server.process.send_signal(signal.SIGSTOP if server.cpu() > allowed else signal.SIGCONT)
    finally:
        server.process.send_signal(signal.SIGCONT)


async def write_with_a_new_client(fleet):
    if fleet.is_registry:
        async with catalog.connect(
            fleet.addresses, secret=fleet.secret, timeout=PATIENCE_SECONDS, wait=True
        ) as client:
            await client.put("key", b"value")
    else:
        async with quorum.connect(
            fleet.addresses, Shop, secret=fleet.secret, timeout=PATIENCE_SECONDS
        ) as client:
            await client.do(Shop.add_route, "name", "target")


@pytest.mark.parametrize("kind", ["class", "registry"])
async def test_a_leader_is_elected_and_a_new_client_writes_during_a_flood(kind):
    """One server is down, and a second one freezes for eight seconds, as in a live migration."""
    allow_open_files(10_000)
    secret = new_secret()
    connect = catalog.connect if kind == "registry" else quorum.connect
    first_bytes = await first_bytes_of_a_client(connect, secret)
    async with (
        open_fleet(is_registry=kind == "registry", secret=secret) as fleet,
        background_tasks() as nursery,
    ):
        await wait_for_three_voters(fleet)
        running, frozen, killed = fleet.servers.values()
        killed.process.kill()
        frozen.process.send_signal(signal.SIGSTOP)
        nursery.start_soon(limit_cpu, running)
        nursery.start_soon(flood, fleet.addresses[:2], first_bytes)
        await trio.sleep(8)
        nursery.start_soon(limit_cpu, frozen)

        await write_with_a_new_client(fleet)


async def wait_for_three_voters(fleet):
    async with quorum.connect(fleet.addresses, secret=fleet.secret) as client:
        while len((await client.status()).members.voters) < 3:  # noqa: ASYNC110
            await trio.sleep(0.2)
