"""Queues and caches are limited in bytes, not only in items."""

from __future__ import annotations

import struct
import tracemalloc
from random import Random

import pytest
import trio

import quorum
from quorum._config import tuned
from quorum._machine import sessions
from quorum._machine.session_requests import close_request, command_request, open_request
from quorum._machine.state_machine import WithoutResult, snapshot_bytes
from quorum.batteries import Value
from quorum.errors import Overloaded
from quorum.lowlevel import CommandMachine, Sessions
from quorum.net import _client_port as client_port
from quorum.net._framing import MAGIC, PREFIX
from quorumkit._net.addresses import parse_address
from tests.quorum.client.test_client import App, Servers
from tests.quorum.machine.test_sessions import entries_of


async def test_pending_commands_are_limited(autojump_clock, cluster):
    """A follower holds the commands that it has forwarded until the leader answers."""
    cluster.config = tuned(cluster.config, forward=True, pending_bytes_max=2500)
    await cluster.start()
    follower = cluster.followers(await cluster.leader())[0]
    for _ in range(2):
        waiters = [follower.submit(bytes(1000)) for _ in range(3)]
        with pytest.raises(Overloaded, match="bytes wait for the leader"):
            follower.submit(b"x")
        await waiters[-1].wait()


class Echo(CommandMachine):
    """Returns each command."""

    def command(self, entry):
        return entry.payload

    def snapshot(self):
        return b""

    def restore(self, snapshot):
        pass


def test_cached_results_are_limited(monkeypatch):
    """A result that does not fit reaches its caller, but is not kept.

    The command is not repeated.
    """
    monkeypatch.setattr(sessions, "CACHE_BYTES_MAX", 2500)
    machine, large = Sessions(Echo()), bytes(1000)
    commands = [command_request(1, number, 1, large) for number in (1, 2, 3)]
    results = machine.apply(entries_of(1, [open_request(1), *commands, *commands], 0))
    assert [large] * 5 == results[1:6]
    assert isinstance(results[6], WithoutResult)
    after_acknowledging = command_request(1, 4, 2, large)
    assert [large] * 2 == machine.apply(entries_of(8, [after_acknowledging] * 2, 0))


@pytest.mark.parametrize("seed", range(10))
def test_all_replicas_cache_the_same_results(monkeypatch, seed):
    monkeypatch.setattr(sessions, "CACHE_BYTES_MAX", 2500)
    random, requests, numbers = (
        Random(seed),
        [*map(open_request, (1, 2, 3, 4))],
        dict.fromkeys((1, 2, 3, 4), 0),
    )
    for _ in range(60):
        key = random.randint(1, 4)
        numbers[key] += 1
        below, command = max(1, numbers[key] - random.randrange(3)), bytes(random.randrange(1000))
        request = command_request(key, numbers[key], below, command)
        requests.append(close_request(key) if random.random() < 0.02 else request)
    single = Sessions(Echo())
    for index, request in enumerate(requests, 1):
        single.apply(entries_of(index, [request], 0))
        whole, data, single = Sessions(Echo()), snapshot_bytes(single), Sessions(Echo())
        single.restore(data)
        whole.apply(entries_of(1, requests[:index], 0))
        assert data == snapshot_bytes(whole)


async def test_the_buffers_of_all_clients_are_limited(nursery, monkeypatch, caplog):
    """Connections that never complete a request are closed, and other clients are served."""
    monkeypatch.setattr(client_port, "BUFFER_BYTES_MAX", 500_000)
    servers = Servers(nursery)
    await servers.start("a")
    streams = [await trio.open_tcp_stream(*parse_address(servers.at["a"])) for _ in range(3)]
    for stream in streams:
        await stream.send_all(PREFIX + MAGIC)
        await stream.send_all(struct.pack("<II", 1 << 20, 0) + bytes(200_000))
    async with quorum.connect(servers.at["a"]) as client:
        assert 1 == await client.do(App.add, 1)
    assert "the buffers of all clients exceed 500000 bytes" in caplog.text
    for stream in streams:
        await stream.aclose()


async def test_waiting_watchers_keep_no_copy_of_their_answer():
    """Otherwise a server would need the size of the value for each of them."""
    size, links = (
        200_000,
        quorum.lowlevel.TcpLinks("a", "test", bind=("127.0.0.1", 0), bootstrap_wait=0),
    )
    storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(voters=("a",)))
    async with (
        quorum.lowlevel.open_replica("a", Value[bytes](), storage=storage, links=links),
        quorum.connect([links.address]) as client,
        trio.open_nursery() as nursery,
    ):
        await client.do(Value.put, bytes(size))
        watches = [client.watch(Value.get) for _ in range(20)]
        for watch in watches:
            await anext(watch)
        tracemalloc.start()
        try:
            for watch in watches:
                nursery.start_soon(anext, watch)
            for _ in range(3):
                await client.status()
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        nursery.cancel_scope.cancel()
    assert used < 10 * size
