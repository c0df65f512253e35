"""A client's watch waits at its server as a record, and shares all work with identical ones."""

from __future__ import annotations

import threading
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from random import Random
from typing import ClassVar

import pytest
import trio
from attrs import Factory, define, frozen
from trio.testing import MockClock, memory_stream_pair, wait_all_tasks_blocked

import quorum
from quorum._calls import protocol
from quorum._objects.commands import CommandMethod
from quorum._replica.service import polls
from quorum._server.server import loop_of
from quorum.batteries import Table
from quorum.net import _connection as connection
from quorum.net._framing import KEEPALIVE, MAGIC, PREFIX
from quorum.testing import open_cluster
from quorumkit._behaviours import NEWEST_LIBRARY_VERSION
from quorumkit._tasks.nursery import background_tasks
from tests.quorum.calls.test_slow_calls import parts
from tests.quorum.disk_cluster import until
from tests.quorum.replica.service.test_authorization import BO, EVA, Vault, open_vault
from tests.quorum.replica.service.test_patches import Market, Offer, answers, open_market  # noqa: F401

RUNS: list[str] = []
MAY_END = threading.Event()


@define
class Board:
    notes: Table[str, str] = Factory(Table)

    @quorum.command
    def write(self, keys: list[str], text: str) -> None:
        for key in keys:
            self.notes.put(key, text)

    def note(self, key: str) -> str | None:
        RUNS.append(key)
        return self.notes.get(key)


class Wire:
    """Connects a client to a replica in memory. It counts the server's writes, and can stall."""

    def __init__(self, replica, nursery):
        self.replica, self.writes, self.streams = replica, 0, []
        self.stall, self._nursery = trio.Lock(), nursery

    async def open_stream(self, _address):
        ours, theirs = memory_stream_pair()
        send_all = theirs.send_all

        async def send(data):
            async with self.stall:
                self.writes += bytes(data) != KEEPALIVE
                await send_all(data)

        theirs.send_all = send  # type: ignore[method-assign]
        self.streams.append(ours)
        self._nursery.start_soon(self.replica.serve_client, theirs)
        return ours


@asynccontextmanager
async def client_of(replica):
    async with background_tasks() as nursery:
        wire = Wire(replica, nursery)
        async with quorum.connect("n1:1", open_stream=wire.open_stream, random=Random(0)) as client:
            yield client, wire


@pytest.fixture
async def board(autojump_clock):
    async with open_cluster(Board, names=["n1"]) as cluster:
        await cluster.leader()
        yield cluster.replicas["n1"]


async def follow(nursery, client, keys):
    """Start a waiting watch for each key. Return the list that gets all later results."""
    results = []

    async def collect(watch):
        async for result in watch:
            results.append(result)  # noqa: PERF401 - it never ends

    for key in keys:
        await anext(watch := client.watch(Board.note, key))
        nursery.start_soon(collect, watch)
    await trio.sleep(0.1)
    return results


async def test_identical_watches_share_their_work_and_have_no_tasks(
    autojump_clock, board, monkeypatch
):
    """A change costs one run for each key, no decoding, and one write for each connection."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(client_of(board)) for _ in range(3)]
        nursery = await stack.enter_async_context(background_tasks())
        results = [await follow(nursery, client, "ab") for client, _ in clients]
        tasks = trio.lowlevel.current_statistics().tasks_living
        results += [await follow(nursery, client, "ab" * 10) for client, _ in clients]
        assert trio.lowlevel.current_statistics().tasks_living == tasks + 60  # those of `follow`

        writes = [wire.writes for _, wire in clients]
        monkeypatch.delattr(CommandMethod, "client_arguments")
        RUNS.clear()
        await board.do(Board.write, ["a", "b"], "new")
        await wait_all_tasks_blocked()

        assert results == [["new"] * 2] * 3 + [["new"] * 20] * 3
        assert RUNS == ["a", "b"]
        assert [wire.writes - 1 for _, wire in clients] == writes


async def test_a_result_is_shared_only_among_callers_with_the_same_token():
    """A revocation ends all watches of its token, and no other."""
    seen = []

    async def collect(token, task_status):
        watch = client.with_token(token).watch(Vault.name)
        seen.append(await anext(watch))
        task_status.started()
        try:
            seen.append(await anext(watch))
        except quorum.Denied:
            seen.append(f"denied: {token}")

    async with open_vault() as (replica, client), background_tasks() as nursery:
        for token in (EVA, EVA, BO):
            await nursery.start(collect, token)
        await client.with_token(BO).read(Vault.name)  # the watches arrive before this
        await replica.with_token(EVA).do(Vault.leave)
        await until(lambda: len(seen) == 5)
        await replica.part(lambda vault: vault.users).do(Table.put, quorum.caller_of(BO), "Bo")
        await until(lambda: len(seen) == 6)

    assert seen == ["eva", "eva", "bo", f"denied: {EVA}", f"denied: {EVA}", "Bo"]


async def test_a_watch_does_not_go_back_in_time_at_a_lagging_server(autojump_clock):
    async with open_cluster(Board) as cluster:
        leader = await cluster.leader()
        ahead = cluster.replicas[leader.name]
        behind = cluster.replicas[cluster.followers(leader)[0].name]
        await behind.do(Board.write, ["a"], "old")
        async with client_of(ahead) as (client, wire), background_tasks() as nursery:
            async with loop_of(behind.server).paused():
                await ahead.do(Board.write, ["a"], "new")
                watch = client.watch(Board.note, "a")
                assert await anext(watch) == "new"
                wire.replica = behind
                await wire.streams[-1].aclose()
                with trio.move_on_after(0.9):
                    pytest.fail(f"the watch has yielded {await anext(watch)!r}")
                assert len(wire.streams) == 2
            nursery.start_soon(ahead.do, Board.write, ["a"], "newest")
            assert await anext(watch) == "newest"


async def test_no_results_pile_up_for_a_client_that_reads_slowly(
    autojump_clock, board, monkeypatch
):
    """Beyond the connection's buffer, nearly all its watches get only the newest result."""
    monkeypatch.setattr(connection, "OUTBOX_BYTES_MAX", 1500)
    monkeypatch.setattr(polls, "BATCH_BYTES_MAX", 1)
    keys = list("abcdefghijklmnopqrst")
    async with client_of(board) as (client, wire), background_tasks() as nursery:
        results = await follow(nursery, client, keys)
        async with wire.stall:
            for text in ("1", "2", "3"):
                await board.do(Board.write, keys[:10] if text == "1" else keys, text * 1000)
                await trio.sleep(0.1)
        await trio.sleep(0.1)

    assert [text[0] for text in results] == ["1"] * (3 + polls.KEPT_RESULTS_MAX) + ["3"] * 20


async def test_identical_watches_of_a_congested_client_share_one_run(
    autojump_clock, board, monkeypatch
):
    """Once the connection's buffer was full, each of them ran the query for itself."""
    monkeypatch.setattr(connection, "OUTBOX_BYTES_MAX", 1500)
    monkeypatch.setattr(polls, "BATCH_BYTES_MAX", 1)
    async with client_of(board) as (client, wire), background_tasks() as nursery:
        results = await follow(nursery, client, "a" * 100)
        RUNS.clear()
        async with wire.stall:
            await board.do(Board.write, ["a"], "x" * 1000)
            await trio.sleep(0.1)
        await trio.sleep(0.1)

    assert 100 == len(results)
    assert ["a"] == RUNS


async def test_the_runs_for_a_slow_reader_do_not_throttle_other_clients(
    autojump_clock, board, monkeypatch
):
    """It asks again after the others have got their result, so it needs a run of its own."""
    get = Table.get
    monkeypatch.setattr(Table, "get", lambda *args: autojump_clock.jump(0.4) or get(*args))
    async with (
        client_of(board) as (quick, _),
        client_of(board) as (slow, _),
        background_tasks() as nursery,
    ):
        await anext(late_watch := slow.watch(Board.note, "a"))
        results = await follow(nursery, quick, "a")
        await board.do(Board.write, ["a"], "1")
        await trio.sleep(5)
        assert "1" == await anext(late_watch)
        await board.do(Board.write, ["a"], "2")
        await trio.sleep(0.7)  # virtual time for one run, but not for the pause after another

        assert ["1", "2"] == results


async def test_an_idle_watch_is_renewed_and_stays_connected(autojump_clock, board):
    async with client_of(board) as (client, wire), background_tasks() as nursery:
        await anext(watch := client.watch(Board.note, "a"))
        nursery.start_soon(watch.__anext__)
        for _ in range(int(2 * protocol.LONG_POLL_SECONDS)):
            await trio.sleep(1)
            assert watch.connected
        assert len(wire.streams) == 1


async def test_the_watches_of_a_closed_connection_free_their_room(
    autojump_clock, board, monkeypatch
):
    monkeypatch.setattr(polls, "POLL_BYTES", 100_000)
    monkeypatch.setattr(polls, "WATCH_BYTES_MAX", 399_999)
    async with client_of(board) as (client, wire), background_tasks() as nursery:
        results = await follow(nursery, client, "abc")
        for text in "123":
            await wire.streams[-1].aclose()
            await board.do(Board.write, list("abc"), text)
            await trio.sleep(5)

    assert results == list("111222333")


@pytest.mark.parametrize("fields", [(), (b"", b"", 0, b""), (b"", b"", False, b"", 1)])
async def test_an_invalid_watch_closes_only_its_connection(
    autojump_clock, board, nursery, fields, caplog
):
    stream = await Wire(board, nursery).open_stream("")
    await stream.send_all(PREFIX + MAGIC + protocol.pack(1, "watch", *fields))
    with trio.fail_after(5):
        while await stream.receive_some():
            pass
    await wait_all_tasks_blocked()

    assert "it sent an invalid watch" in caplog.text
    async with client_of(board) as (client, _):
        assert await anext(client.watch(Board.note, "a")) is None


@define
class Reports(Board):
    runs: ClassVar[list[str]] = RUNS

    def report(self) -> int:
        self.runs.append("report")
        MAY_END.wait(30)
        return 7

    def fail(self) -> int:
        raise KeyError("no such report")


async def test_a_slow_first_result_delays_no_other_reply_on_its_connection(monkeypatch):
    """The query runs in a thread. An ordinary watch is answered meanwhile."""
    # Otherwise a busy computer can make the ordinary query look slow.
    monkeypatch.setattr("quorum._replica.queries.INLINE_SECONDS_MAX", 60)
    address, options = parts()
    RUNS.clear()
    MAY_END.clear()
    async with (
        quorum.lowlevel.open_replica("a", Reports(), **options) as replica,
        quorum.connect(address) as client,
        trio.open_nursery() as nursery,
    ):
        # The entry that activates the release would wait for the slow query, and so would reads.
        await until(lambda: replica.server.library_version == NEWEST_LIBRARY_VERSION)
        await client.read(Reports.note, "a")  # now the server takes this query for quick
        nursery.start_soon(client.watch(Reports.report).__anext__)
        await until(lambda: "report" in RUNS)
        try:
            with trio.fail_after(20):
                assert await anext(client.watch(Reports.note, "a")) is None
        finally:
            MAY_END.set()
        with pytest.raises(quorum.CommandFailed, match="no such report"):
            await anext(client.watch(Reports.fail))


async def test_watchers_with_different_bases_each_get_a_patch_that_fits(answers):  # noqa: F811
    """They share a run, whose patch is for only one of their last results."""

    async def check(watch):
        assert await anext(watch) == await replica.read(Market.by_price)

    async with open_market() as (replica, client):
        watches = []
        for number in range(3):
            await replica.do(Market.write, [Offer(f"new-{number}", -number)])
            watches.append(client.watch(Market.by_price))
            await anext(watches[-1])
        await replica.do(Market.write, [Offer("last", -9)])
        async with trio.open_nursery() as nursery:
            for watch in watches:
                nursery.start_soon(check, watch)

    assert max(answers[3:]) < min(answers[:3]) / 4


@frozen
class Line:
    text: str


@define
class BusyBoard(Board):
    lines: Table[str, Line] = Factory(Table)

    @quorum.command
    def add(self, text: str) -> None:
        self.lines.put(text, Line(text))

    def all_lines(self) -> list[Line]:
        return list(self.lines.values())

    def slow_read(self) -> None:
        RUNS.append("read")
        clock = trio.lowlevel.current_clock()
        assert isinstance(clock, MockClock)
        clock.jump(0.02)


@pytest.fixture
async def busy_board(autojump_clock):
    async with open_cluster(BusyBoard, names=["n1"]) as cluster:
        await cluster.leader()
        yield cluster.replicas["n1"]


async def test_a_result_does_not_wait_for_the_backlog_of_reads(autojump_clock, busy_board):
    """Forty other clients each have a read waiting, and each read uses up a time slice."""

    async def keep_reading(client):
        while True:
            await client.read(BusyBoard.slow_read)

    async with AsyncExitStack() as stack:
        watcher, *readers = [
            (await stack.enter_async_context(client_of(busy_board)))[0] for _ in range(41)
        ]
        nursery = await stack.enter_async_context(background_tasks())
        results = await follow(nursery, watcher, "a")
        RUNS.clear()
        for reader in readers:
            nursery.start_soon(keep_reading, reader)
        await until(lambda: len(RUNS) > 80)
        await busy_board.do(Board.write, ["a"], "new")
        RUNS.clear()
        while not results:
            await trio.lowlevel.checkpoint()
        assert len(RUNS) < 20


async def test_a_watch_of_rows_gets_results_on_a_congested_connection(
    autojump_clock, busy_board, monkeypatch
):
    """Its results need a task, while other watches fill the connection again and again."""
    monkeypatch.setattr(connection, "OUTBOX_BYTES_MAX", 4 << 10)
    monkeypatch.setattr(polls, "BATCH_BYTES_MAX", 128)
    keys = [str(number) for number in range(20)]

    async def keep_congested():
        for number in count():
            await busy_board.do(Board.write, keys, f"{number:1000}")
            async with wire.stall:
                await trio.sleep(0.25)

    await busy_board.do(BusyBoard.add, "first")
    async with client_of(busy_board) as (client, wire), background_tasks() as nursery:
        await anext(lines := client.watch(BusyBoard.all_lines))
        await follow(nursery, client, keys)
        nursery.start_soon(keep_congested)
        await trio.sleep(2)
        await busy_board.do(BusyBoard.add, "second")
        with trio.fail_after(20):
            assert 2 == len(await anext(lines))
