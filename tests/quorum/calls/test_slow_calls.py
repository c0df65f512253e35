"""The caller's timeout is the only one: slow reads and commands run once, and are answered."""

import threading
import time
from contextlib import asynccontextmanager
from typing import Any, ClassVar

import pytest
import trio
from attrs import define, field

import quorum
from quorum import Unavailable, blocking, command, migration
from quorum._client.core import connection
from quorum._client.core import output as client_output
from quorum._replica.service import service
from quorumkit import free_ports
from tests.quorum.disk_cluster import until

CONFIG = quorum.Config(heartbeat=0.03, election_timeout=0.3, campaign_at_start=True)
RUNS: list[str] = []
MAY_END = threading.Event()


@define
class Sales:
    in_thread: ClassVar[bool] = True
    sales: list[Any] = field(factory=list)

    @command
    def add(self, colour: str | None, cents: float) -> tuple[str, int]:
        self.sales.append((colour, int(cents) if cents == int(cents) else cents))
        return self.sales[-1]  # type: ignore[no-any-return]

    @command
    def close_books(self) -> int:
        RUNS.append("command")
        MAY_END.wait(30)
        return 1

    def report(self) -> int:
        RUNS.append("query")
        MAY_END.wait(30)
        return 7

    def slow_the_second_time(self) -> None:
        RUNS.append("query")
        if len(RUNS) == 2:
            MAY_END.wait(30)

    def rows(self) -> list[tuple[str, int]]:
        return self.sales

    def any_rows(self):
        return self.rows()


@pytest.fixture(autouse=True)
def _no_earlier_runs():
    RUNS.clear()
    MAY_END.clear()
    yield
    MAY_END.set()


def parts(directory=None):
    """Return the address and the options of a single server, which leads without delay."""
    (port,) = free_ports(1)
    members = quorum.lowlevel.Members(["a"], addresses=[("a", f"127.0.0.1:{port}")])
    storage = (
        quorum.lowlevel.JournalStorage(directory, name="a", cluster="test", members=members)
        if directory
        else quorum.lowlevel.MemoryStorage(members=members)
    )
    links = quorum.lowlevel.TcpLinks("a", "test", bind=("127.0.0.1", port), bootstrap_wait=0)
    return f"127.0.0.1:{port}", {"storage": storage, "links": links, "config": CONFIG}


@asynccontextmanager
async def sales(directory, seconds=60):
    """Yield a replica with the given timeout, and a client with a long one."""
    address, options = parts(directory)
    async with (
        quorum.lowlevel.open_replica("a", Sales(), timeout=seconds, **options) as replica,
        quorum.connect(address, timeout=60) as client,
    ):
        await client.do(Sales.add, "red", 1)
        try:
            yield replica, client
        finally:
            MAY_END.set()


async def test_slow_calls_outlast_the_inner_timeouts_and_each_other(tmp_path, nursery):
    """The command outlasts the server's timeout, and is sent again.

    The read beside it continues.
    """

    async def read():
        assert await client.read(Sales.report) == 7

    async def write():
        assert await client.do(Sales.close_books) == 1

    async with sales(tmp_path, seconds=0.5) as (_, client), trio.open_nursery() as calls:
        calls.start_soon(read)
        while not RUNS:  # noqa: ASYNC110 - another thread adds to it
            await trio.sleep(0.01)
        calls.start_soon(write)
        await trio.sleep(1.5)
        MAY_END.set()

    assert RUNS == ["query", "command"]


@pytest.mark.usefixtures("one_old_server")
async def test_the_dry_run_of_a_slow_migration_is_not_retried(tmp_path):
    """Each attempt would pause the writes. A write that waits meanwhile does not interrupt it."""

    class NextSales(Sales):
        @migration(2)
        def convert(self) -> None:
            RUNS.append("migration")
            MAY_END.wait(30)

    address, options = parts(tmp_path)
    async with (
        quorum.lowlevel.open_replica("a", NextSales(), **options),
        quorum.connect(address, timeout=60) as client,
        trio.open_nursery() as calls,
    ):
        calls.start_soon(client.upgrade, 2)
        while not RUNS:  # noqa: ASYNC110 - another thread adds to it
            await trio.sleep(0.01)
        calls.start_soon(client.do, Sales.add, "red", 1)
        await trio.sleep(1)
        MAY_END.set()

    assert RUNS == ["migration"] * 2  # the dry run, and the switch


async def test_a_read_ends_with_the_timeout_of_its_replica(tmp_path):
    """The error names the setting."""
    async with sales(tmp_path, seconds=1) as (replica, _):
        with pytest.raises(Unavailable, match="raise the `timeout`"):
            await replica.read(Sales.report)


async def test_the_reply_to_a_cancellation_is_not_mistaken_for_the_member_list(
    tmp_path, monkeypatch
):
    """Both requests had the number 0, so the client dropped its connection."""
    perform, connections = service.Service._perform, set()

    async def greet_slowly(self, request, connection, number):
        if request[0] == "hello":
            connections.add(connection)
            await trio.sleep(0.2)
        return await perform(self, request, connection, number)

    monkeypatch.setattr(service.Service, "_perform", greet_slowly)
    monkeypatch.setattr(client_output, "CHECK_SECONDS", 0.05)
    monkeypatch.setattr(connection, "HELLO_CHECKS", 1)
    monkeypatch.setattr(connection, "SILENT_CHECKS_MAX", 600)
    async with sales(tmp_path) as (_, client):
        connections.clear()
        for _ in range(3):
            RUNS.clear()
            MAY_END.clear()
            async with trio.open_nursery() as calls:
                calls.start_soon(client.watch(Sales.report).__anext__)
                await until(lambda: RUNS)
                calls.cancel_scope.cancel()
            MAY_END.set()
            await client.read(Sales.rows)
        assert await client.read(Sales.rows) == [("red", 1)]
    assert len(connections) <= 1


async def test_rows_reach_a_client_unchanged(tmp_path):
    """A list holds any type, whatever the annotation says."""
    async with sales(tmp_path) as (_, client):
        assert await client.do(Sales.add, None, 19.99) == (None, 19.99)
        assert await client.read(Sales.rows) == [("red", 1), (None, 19.99)]
        assert await anext(client.watch(Sales.rows)) == [("red", 1), (None, 19.99)]
        assert await client.read(Sales.any_rows) == [("red", 1), (None, 19.99)]


@define
class Blocker:
    """Its query blocks the server's event loop, and with it the keepalives."""

    runs: ClassVar[list[str]] = RUNS

    @command
    def touch(self) -> None:
        """Do nothing."""

    def report(self, seconds: int) -> int:
        self.runs.append(f"{seconds} s")
        time.sleep(seconds)
        return 7


async def test_a_query_that_blocks_its_server_is_answered(monkeypatch):
    """The client takes the server for dead, and its retry runs in a thread."""
    monkeypatch.setattr(client_output, "CHECK_SECONDS", 0.05)
    address, options = parts()
    with blocking.open_replica("a", Blocker(), **options):  # in another thread than the client
        async with quorum.connect(address, timeout=10) as client:
            await client.read(Blocker.report, 0)  # now the server takes the query for quick
            assert await client.read(Blocker.report, 1) == 7

    assert RUNS.count("1 s") == 2
