"""A method that does not return is contained, and the server says where it is stuck."""

import os
import re
import sys
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import pytest
import trio

import quorum
from quorum import command
from quorum._client.core import output as client_output
from quorum._replica import queries
from quorum._replica.service import service_health
from quorum._server.applying import watchdog
from quorumkit import free_ports, parse_address
from tests.quorum.disk_cluster import until

CONFIG = quorum.Config(heartbeat=0.05, election_timeout=0.5, campaign_at_start=True)
MAY_END = threading.Event()
STUCK: list[int] = []


@dataclass
class Pools:
    writes: int = 0

    @command
    def assign(self, *, hangs: bool = False) -> int:
        self.writes += 1
        return self.count(hangs=hangs)

    def count(self, *, hangs: bool = False) -> int:
        if hangs:
            STUCK.append(threading.get_ident())
            MAY_END.wait(120)
        return self.writes


class ThreadedPools(Pools):
    in_thread: ClassVar[bool] = True


@contextmanager
def servers(directory, count, kind=Pools, *, knows_query=False):
    """Run servers that each have an event loop of their own, and yield their addresses by name."""
    members = {f"s{at}": f"127.0.0.1:{port}" for at, port in enumerate(free_ports(count))}
    stopping = threading.Event()

    async def serve(name):
        options = {"data_dir": directory / name, "members": members, "raft": CONFIG}
        async with quorum.serve(kind(), name=name, **options) as replica:
            if knows_query:
                await replica.read_stale(Pools.count)
            await trio.to_thread.run_sync(stopping.wait)

    MAY_END.clear()
    STUCK.clear()
    threads = [threading.Thread(target=trio.run, args=(serve, name)) for name in members]
    for thread in threads:
        thread.start()
    try:
        yield members
    finally:
        MAY_END.set()
        stopping.set()
        for thread in threads:
            thread.join()


@asynccontextmanager
async def breakable_client(members):
    """Yield a client, and a function that breaks its connection."""
    streams = []

    async def open_stream(address):
        streams.append(await trio.open_tcp_stream(*parse_address(address)))
        return streams[-1]

    async with quorum.connect(members.values(), timeout=30, open_stream=open_stream) as client:
        yield client, lambda: streams[-1].socket.shutdown(trio.socket.SHUT_RDWR)


async def counts(members):
    """Read from each server."""
    found = []
    for address in members.values():
        async with quorum.connect(address, timeout=30) as client:
            found.append(await client.read(Pools.count))
    return found


@pytest.mark.long
@pytest.mark.parametrize("is_watch", [False, True])
async def test_one_query_stops_at_most_one_server(tmp_path, monkeypatch, is_watch):
    """All servers take the query for quick, so the first runs it in its event loop."""
    monkeypatch.setattr(queries, "PAUSE_SECONDS_MAX", 0.5)
    monkeypatch.setattr(queries, "INLINE_SECONDS_MAX", 5)
    monkeypatch.setattr(client_output, "CHECK_SECONDS", 0.3)

    async def ask(client):
        call = (client.watch if is_watch else client.read)(Pools.count, hangs=True)
        with pytest.raises(quorum.CommandFailed, match=r"Pools\.count .* abandoned"):
            await (anext(call) if is_watch else call)

    with servers(tmp_path, 3, knows_query=True) as members:
        await counts(members)
        connect = partial(quorum.connect, members.values(), timeout=30)
        async with connect() as reader, connect() as writer, trio.open_nursery() as nursery:
            nursery.start_soon(ask, reader)
            await until(lambda: len(STUCK) > 1)
            await writer.do(Pools.assign)
        assert 2 == len(STUCK)
        MAY_END.set()
        assert [1, 1, 1] == await counts(members)


@pytest.mark.long
async def test_a_watch_that_asks_again_after_a_timeout_blocks_no_other_server(tmp_path):
    """The watches of a registry do that by themselves."""

    async def follow(client):
        while True:
            with suppress(quorum.Unavailable):
                await anext(client.watch(Pools.count, hangs=True))

    with servers(tmp_path, 3, knows_query=True) as members:
        await counts(members)
        connect = partial(quorum.connect, members.values())
        async with connect(timeout=1) as client, trio.open_nursery() as nursery:
            nursery.start_soon(follow, client)
            await until(lambda: len(STUCK) > 1)
            nursery.cancel_scope.cancel()
        async with connect(timeout=30) as client:
            await client.do(Pools.assign)
        MAY_END.set()
        assert [1, 1, 1] == await counts(members)


@pytest.mark.long
async def test_writers_leave_a_leader_whose_query_hangs_in_a_thread(tmp_path, monkeypatch):
    monkeypatch.setattr(service_health, "BEHIND_CHECK_SECONDS", 0.1)
    monkeypatch.setattr(client_output, "CHECK_SECONDS", 0.3)
    with servers(tmp_path, 3) as members:
        async with quorum.connect(members.values(), timeout=30) as client:
            connect = partial(quorum.connect, members[(await client.status()).leader])
        async with connect(timeout=60) as reader, connect() as writer, trio.open_nursery() as tasks:
            tasks.start_soon(partial(reader.read, Pools.count, hangs=True))
            await until(lambda: STUCK)
            await writer.do(Pools.assign)
            MAY_END.set()
        assert 1 == len(STUCK)
        assert [1, 1, 1] == await counts(members)


@pytest.mark.long
async def test_a_slow_read_survives_a_broken_connection(tmp_path, monkeypatch):
    monkeypatch.setattr(queries, "PAUSE_SECONDS_MAX", 0.1)
    with servers(tmp_path, 1) as members:
        async with breakable_client(members) as (client, cut), trio.open_nursery() as nursery:
            nursery.start_soon(partial(client.read, Pools.count, hangs=True))
            await until(lambda: STUCK)
            cut()
            await until(lambda: len(STUCK) > 1)
            nursery.start_soon(client.do, Pools.assign)
            await trio.sleep(3 * CONFIG.election_timeout)
            MAY_END.set()


@pytest.mark.long
async def test_reconnected_watches_do_not_take_turns_with_writes(tmp_path, monkeypatch):
    """That made a failover ten times slower."""
    monkeypatch.setattr(queries, "INLINE_SECONDS_MAX", 5)
    in_thread: list[bool] = []

    def echo(self, number: int) -> int:
        in_thread.append(threading.current_thread().daemon)
        return number

    monkeypatch.setattr(Pools, "echo", echo, raising=False)
    with servers(tmp_path, 1) as members:
        async with breakable_client(members) as (client, cut), trio.open_nursery() as nursery:
            for number in range(200):
                await anext(watch := client.watch(echo, number))
                nursery.start_soon(watch.__anext__)
            await client.do(Pools.assign)
            in_thread.clear()
            cut()
            with trio.fail_after(30):
                while len(in_thread) < 200:
                    await client.do(Pools.assign)
            nursery.cancel_scope.cancel()
    assert not any(in_thread)


@pytest.mark.parametrize("kind", [Pools, pytest.param(ThreadedPools, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "method", [Pools.assign, pytest.param(Pools.count, marks=pytest.mark.long)]
)
async def test_an_embedded_server_logs_where_it_is_stuck(
    tmp_path, monkeypatch, caplog, kind, method
):
    monkeypatch.setattr(watchdog, "CHECK_SECONDS", 0.02)
    place = rf'test_stuck.py", line \d+, in {method.__name__}'
    with servers(tmp_path, 1, kind) as members:
        async with quorum.connect(members.values()) as client, trio.open_nursery() as nursery:
            call = client.do if method is Pools.assign else client.read
            nursery.start_soon(partial(call, method, hangs=True))
            await until(lambda: re.search(place, caplog.text))
            MAY_END.set()


FROZEN = """
import io, re, sys
from quorum._machine.child_process import can_fork
from quorumkit import _frozen_process, dump_stacks_when_frozen

def validate():
    re.match("(a+)+b", "a" * 100)

sys.stderr, _frozen_process.FROZEN_CPU_SECONDS, could_fork = io.StringIO(), 0.2, can_fork()
with dump_stacks_when_frozen():
    assert can_fork() == could_fork
    validate()
"""


@pytest.mark.skipif(os.name == "nt", reason="needs an interval timer")
async def test_a_program_shows_the_call_that_holds_the_gil(tmp_path, nursery):
    """It needs no real `sys.stderr`, and no native thread, which would prevent forking."""
    with (log := tmp_path / "log").open("w") as file:
        await nursery.start(partial(trio.run_process, [sys.executable, "-c", FROZEN], stderr=file))
    await until(lambda: "line 7 in validate" in log.read_text())
