"""Calls that arrive together share an entry, and each keeps its own outcome."""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from attrs import define, evolve, field

import quorum
from quorum import NOW, Moment, aio, blocking, command
from quorum._calls import protocol
from quorum._machine import sessions
from quorum._machine.session_requests import command_request, open_request
from quorum._machine.state_machine import Failed, WithoutResult, snapshot_bytes
from quorum._objects.batch_format import OMITTED_CALL, PREFIX, join_calls
from quorum._objects.replicated_object import with_sessions
from quorum._replica import batches
from quorum._replica.service import service
from quorum._replica.service.answers import Answers
from quorum.lowlevel import Entries, encode
from quorum.testing import SimulationFailed, simulate
from quorum.testing._cluster import open_cluster
from tests.quorum.calls.test_slow_calls import MAY_END, RUNS, Sales, parts, sales
from tests.quorum.client.test_client import current_connection

MARK: ContextVar[int] = ContextVar("mark", default=0)


class Sealed(LookupError):
    """Refuses subclasses, as a registry of error codes does for a code that it has already."""

    def __init_subclass__(cls) -> None:
        raise ValueError("this code is taken")


@define
class Notes:
    numbers: list[int] = field(factory=list)

    @command
    def add(self, number: int, padding: bytes = b"") -> int:
        if number < 0:
            raise KeyError(number)
        self.numbers.append(number)
        return number

    @command
    def refuse(self) -> None:
        raise Sealed

    @command
    def make(self, size: int) -> bytes:
        self.numbers.append(size)
        return bytes(size)

    @command
    def token(self, at: Moment = NOW) -> int:
        return at.index

    @command
    def mark(self) -> int:
        MARK.set(MARK.get() + 1)
        return MARK.get()

    def all(self) -> list[int]:
        return self.numbers

    def item(self, position: int) -> int:
        return self.numbers[position]

    def leave(self) -> None:
        sys.exit(2)

    def terminated(self) -> None:
        signal.raise_signal(signal.SIGTERM)

    def filler(self, size: int) -> bytes:
        return bytes(size)


class NotesInThread(Notes):
    in_thread = True


class Other:
    """The class of a client that does not fit the server."""

    @command
    def add(self, text: str) -> None: ...

    @command
    def token(self) -> int:
        return 0

    def missing(self) -> None: ...


async def together(*calls):
    """Make calls in one turn, and return their results or errors."""
    outcomes: list[Any] = [None] * len(calls)

    async def make(position, call):
        try:
            outcomes[position] = await call[0](*call[1:])
        except Exception as error:  # noqa: BLE001 - it is the outcome
            outcomes[position] = error

    async with trio.open_nursery() as nursery:
        for numbered_call in enumerate(calls):
            nursery.start_soon(make, *numbered_call)
    return outcomes


@pytest.fixture(autouse=True)
def _no_lone_caller(monkeypatch):
    """Otherwise the first of the calls would go ahead alone."""
    monkeypatch.setattr(batches.Batches, "is_idle", False)


@pytest.fixture
def idle_server(monkeypatch):
    """On a busy computer the first call would look expensive, which makes the batches smaller."""
    monkeypatch.setattr("quorum._server.busy_clock.perf_counter", lambda: 0.0)


@asynccontextmanager
async def opened(kind, **settings):
    """Yield a replica or a client, which has a session, and the server."""
    address, options = parts()
    options["config"] = evolve(options["config"], **settings)
    async with (
        quorum.lowlevel.open_replica("a", Notes(), **options) as replica,
        quorum.connect(address) as client,
    ):
        notes = replica if kind == "replica" else client
        await notes.do(Notes.mark)
        yield notes, replica.server


both = pytest.mark.parametrize("kind", ["replica", "client"])


@both
async def test_batched_calls_share_a_log_entry_but_have_separate_outcomes(kind, idle_server):
    """One fails, one is invalid, and two set a context variable."""
    async with opened(kind) as (notes, server):
        before = server.applied_index
        adds = [(notes.do, Notes.add, number) for number in (1, -1, "text", 2)]
        one, failed, invalid, *rest = await together(*adds, *[(notes.do, Notes.mark)] * 2)
        assert server.applied_index == before + 1
        assert [one, *rest] == [1, 2, 1, 1]
        assert (isinstance(failed, KeyError), type(invalid)) == (True, TypeError)
        found, missing = await together((notes.read, Notes.all), (notes.read, Notes.item, 9))
        assert sorted(found) == [1, 2]
        assert isinstance(missing, IndexError)


@both
async def test_an_exception_that_cannot_be_reconstructed_fails_no_other_call(kind):
    """They were applied, and a ValueError would deny that. Its caller gets the base class."""
    async with opened(kind) as (notes, _):
        calls = (notes.do, Notes.add, 1), (notes.do, Notes.refuse), (notes.do, Notes.add, 2)
        one, failed, two = await together(*calls)
        assert [one, two] == [1, 2]
        assert isinstance(failed, LookupError)
        assert isinstance(failed, quorum.CommandFailed)


@pytest.mark.long
def test_a_simulation_counts_no_batch_of_failures_as_a_success():
    """It fails if no command succeeds."""

    async def workload(client):
        await together(*[(client.replica.do, Notes.refuse)] * 3)

    with pytest.raises(SimulationFailed, match="no command succeeded"):
        simulate(Notes, workload=workload, seeds=[0], seconds=3)


@both
async def test_each_batched_command_gets_a_unique_moment(kind):
    """Its index serves as a fencing token."""
    async with opened(kind) as (notes, _):
        assert len(set(await together(*[(notes.do, Notes.token)] * 5))) == 5


async def test_a_moment_is_unique_if_the_client_does_not_know_of_it():
    """A later release may add the parameter."""
    async with opened("client") as (notes, _):
        assert len(set(await together(*[(notes.do, Other.token)] * 5))) == 5


async def test_a_call_that_the_server_refuses_fails_alone():
    """The client retries it alone, and so gets its error."""
    async with opened("client") as (notes, _):
        good, bad = await together((notes.do, Notes.add, 1), (notes.do, Other.add, "one"))
        assert (good, type(bad)) == (1, TypeError)
        good, bad = await together((notes.read, Notes.all), (notes.read, Other.missing))
        assert (good, type(bad)) == ([1], TypeError)


@both
async def test_requests_are_limited_in_bytes(kind):
    """Together they exceed the limit of a command, which only the last exceeds alone."""
    async with opened(kind, command_bytes_max=10_000) as (notes, _):
        calls = [(notes.do, Notes.add, number, bytes(4000)) for number in range(6)]
        *small, large = await together(*calls, (notes.do, Notes.add, 9, bytes(10_000)))
        assert (small, type(large)) == (list(range(6)), ValueError)
        assert sorted(await notes.read(Notes.all)) == small


@both
async def test_results_have_their_own_limits(kind, monkeypatch):
    """Together they fit neither into a reply nor into the limit of one result."""
    monkeypatch.setattr("quorum._replica.replica.RESULT_BYTES_MAX", 400_000)
    monkeypatch.setattr(protocol, "BODY_BYTES_MAX", 500_000)
    sizes = (300_000, 300_000, *[100_000] * 6, 1, 600_000)
    async with opened(kind) as (notes, _):
        *fitting, large = await together(*[(notes.do, Notes.make, size) for size in sizes])
        assert tuple(map(len, fitting)) == sizes[:-1]
        assert isinstance(large, quorum.errors.AppliedWithoutResult)
        *fitting, large = await together(*[(notes.read, Notes.filler, size) for size in sizes])
        assert tuple(map(len, fitting)) == sizes[:-1]
        assert isinstance(large, bytes if kind == "replica" else ValueError)


def apply(machine, first, *payloads):
    """Apply one run, with one second between its entries."""
    count = len(payloads)
    stamps = tuple(range(1000 * first, 1000 * (first + count), 1000))
    return machine.apply(Entries(first, (1,) * count, stamps, bytes(count), payloads))


def test_a_retried_batch_gets_the_cached_results_even_after_a_snapshot(monkeypatch):
    """The retry omits a cancelled call. Only a result too large for the cache is lost."""
    monkeypatch.setattr(sessions, "CACHE_BYTES_MAX", 5000)
    machine, restored = (with_sessions(Notes(), result_bytes_max=2500) for _ in range(2))
    calls = [encode(Notes.make, size) for size in (2000, 2001, 2002, 1)]
    first, again = (
        command_request(1, 1, 1, join_calls(it)) for it in (calls, [OMITTED_CALL, *calls[1:]])
    )
    _, results = apply(machine, 1, open_request(1), first)
    restored.restore(snapshot_bytes(machine))
    (kept,) = apply(restored, 3, again)
    assert [kept[0], kept[1], type(kept[2]), kept[3]] == [*results[:2], WithoutResult, results[3]]
    assert restored.machine.state.numbers == [2000, 2001, 2002, 1]  # type: ignore[attr-defined]


@pytest.mark.parametrize("rest", [b"", b"\x80", b"\x81\x01", b"\x01", b"\xff"])
def test_an_invalid_batch_stops_no_server(rest):
    """It fails like any other command that is no call."""
    assert isinstance(apply(with_sessions(Notes()), 1, PREFIX + rest)[0], Failed)


@both
async def test_a_call_that_is_cancelled_at_once_is_not_sent(kind):
    """The other calls of its batch are applied."""

    async def cancelled(notes):
        with trio.move_on_after(0):
            await notes.do(Notes.add, 2)

    async with opened(kind) as (notes, _):
        await together((notes.do, Notes.add, 1), (cancelled, notes), (notes.do, Notes.add, 3))
        await cancelled(notes)
        assert sorted(await notes.read(Notes.all)) == [1, 3]


async def test_a_call_that_is_cancelled_while_the_outbox_is_full_is_not_sent():
    """Its batch waits for room in the connection."""
    scope = trio.CancelScope()

    async def cancelled(notes):
        with scope:
            await notes.do(Notes.add, 2)

    async def make_room(connection):
        await trio.testing.wait_all_tasks_blocked()
        connection.is_full = False
        scope.cancel()

    async with opened("client") as (notes, _):
        connection = current_connection(notes)
        connection.is_full = True
        await together((notes.do, Notes.add, 1), (cancelled, notes), (make_room, connection))
        assert await notes.read(Notes.all) == [1]


async def test_a_cancelled_call_is_not_retried_with_its_batch(autojump_clock):
    """The first attempts find no leader."""

    async def impatient(notes):
        with trio.move_on_after(1):
            await notes.do(Notes.add, 2)
        await trio.sleep(1)
        cluster.network.heal()

    async with open_cluster(Notes) as cluster:
        leader = await cluster.leader()
        notes = next(it for name, it in cluster.replicas.items() if name != leader.name)
        await notes.do(Notes.mark)
        cluster.network.isolate(notes.server.name)
        calls = (notes.do, Notes.add, 1), (impatient, notes), (notes.do, Notes.add, 3)
        assert await together(*calls) == [1, None, 3]
        assert sorted(await notes.read(Notes.all)) == [1, 3]


async def test_each_call_of_a_batch_gets_its_own_error_at_the_timeout(autojump_clock):
    """A shared error would collect the tracebacks of all callers."""
    async with open_cluster(Notes) as cluster:
        notes = cluster.replicas[(await cluster.leader()).name]
        await notes.do(Notes.mark)
        cluster.network.isolate(notes.server.name)
        first, second = await together((notes.do, Notes.add, 1), (notes.do, Notes.add, 2))
        assert type(first) is type(second) is quorum.Indeterminate
        assert first is not second
        cluster.network.heal()


async def test_a_batch_whose_reply_is_lost_is_applied_once(monkeypatch):
    """The retry gets the results that the session has kept."""
    write, lost = service.Service._write, []

    async def lossy(self, header, calls, answers):
        await write(self, header, calls, answers)
        if len(calls) > 1 and not lost:
            lost.append(calls)
            raise quorum.errors.ProtocolError("cut by the test")

    monkeypatch.setattr(service.Service, "_write", lossy)
    async with opened("client") as (notes, _):
        assert await together(*[(notes.do, Notes.add, n) for n in range(3)]) == [0, 1, 2]
        assert lost
        assert sorted(await notes.read(Notes.all)) == [0, 1, 2]


@pytest.mark.usefixtures("without_offers")
async def test_a_read_does_not_join_a_barrier_that_is_in_progress(autojump_clock, monkeypatch):
    """The barrier may be older than a write that completed before the read began."""
    async with open_cluster(Notes) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.leader()
        notes = next(it for name, it in cluster.replicas.items() if name != leader.name)
        await notes.do(Notes.mark)
        barrier, passed = notes.server.read_barrier, trio.Event()

        async def slow_barrier():
            await barrier()
            passed.set()
            await trio.sleep(0.001)

        monkeypatch.setattr(notes.server, "read_barrier", slow_barrier)
        nursery.start_soon(notes.read, Notes.all)
        await passed.wait()
        await cluster.replicas[leader.name].do(Notes.add, 1)
        assert await notes.read(Notes.all) == [1]


async def test_a_write_at_a_follower_does_not_wait_for_the_commit_delay(autojump_clock):
    """On a network without latency it takes no time."""
    async with open_cluster(Notes) as cluster:
        leader = await cluster.leader()
        notes = next(it for name, it in cluster.replicas.items() if name != leader.name)
        await notes.do(Notes.mark)
        began = trio.current_time()
        await notes.do(Notes.add, 1)
        assert trio.current_time() == began


async def test_an_answer_does_not_wait_for_a_later_query_of_its_batch(tmp_path, monkeypatch):
    """The queries run in any order. The second to run ends only when the first has its answer."""

    async def ask(client):
        await client.read(Sales.slow_the_second_time)
        was_held = MAY_END.is_set()
        MAY_END.set()
        return was_held

    RUNS.clear()
    MAY_END.clear()
    timer = threading.Timer(20, MAY_END.set)
    timer.start()
    async with sales(tmp_path) as (_, client):
        batches = Mock(wraps=Answers)
        monkeypatch.setattr("quorum._replica.service.service.Answers", batches)
        outcomes = await together((ask, client), (ask, client))
    timer.cancel()
    timer.join()
    assert (batches.call_count, len(RUNS)) == (1, 2)
    assert sorted(outcomes) == [False, True]


async def test_a_batch_whose_replies_pile_up_is_retried(tmp_path, monkeypatch, caplog):
    """The server closes the connection, and the callers get their results, not its error."""
    flush, errors = Answers.flush, [quorum.errors.ProtocolError("too many replies")]

    async def flush_or_refuse(answers):
        if errors:
            raise errors.pop()
        await flush(answers)

    async with sales(tmp_path) as (_, client):
        monkeypatch.setattr(Answers, "flush", flush_or_refuse)
        outcomes = await together((client.read, Sales.rows), (client.read, Sales.rows))

    assert outcomes == [[("red", 1)]] * 2
    assert "closes the connection from a client: too many replies" in caplog.text


async def keep_trio_busy(notes):
    """Queue a function that blocks the trio thread. Return its task, and events for both ends."""
    began, go_on = threading.Event(), threading.Event()

    def block():
        began.set()
        return go_on.wait(30)

    busy = asyncio.create_task(notes.server.read_stale(block))
    await asyncio.sleep(0)
    return busy, began, go_on


@pytest.mark.parametrize("is_same_turn", [True, False])
def test_tasks_of_asyncio_share_an_entry_and_are_cancelled_alone(is_same_turn, idle_server):
    """The trio thread is busy meanwhile, so all arrive together.

    It finds the cancellation in the same turn, or only in the next one, after the batch has begun.
    """

    async def main():
        async with aio.open_replica("a", Notes(), **parts()[1]) as notes:
            await notes.do(Notes.mark)
            before = notes.server.applied_index
            first, first_began, first_may_end = await keep_trio_busy(notes)
            assert first_began.wait(30)
            second, second_began, second_may_end = await keep_trio_busy(notes)
            tasks = [asyncio.create_task(notes.do(Notes.add, number)) for number in range(4)]
            await asyncio.sleep(0)
            if not is_same_turn:
                first_may_end.set()
                assert second_began.wait(30)
            tasks[1].cancel()
            await asyncio.wait([tasks.pop(1)])
            first_may_end.set()
            second_may_end.set()
            assert await asyncio.gather(first, second, *tasks) == [True, True, 0, 2, 3]
            assert await notes.read(Notes.all) == [0, 2, 3]
            assert notes.server.applied_index <= before + 2

    asyncio.run(main())


def test_a_thread_that_gives_up_before_its_call_is_sent_changes_nothing():
    """There is no leader until the second server starts."""
    links, members = quorum.lowlevel.MemoryNetwork(), quorum.lowlevel.Members(["a", "b"])

    def replica(name):
        options: Any = {
            "storage": quorum.lowlevel.MemoryStorage(members=members),
            "links": links.link(name),
        }
        return blocking.open_replica(name, Notes(), config=parts()[1]["config"], **options)

    with replica("a") as notes:
        with pytest.raises(TimeoutError), blocking.fail_after(0.05):
            notes.do(Notes.add, 1)
        with replica("b"):
            notes.do(Notes.add, 2)
            assert notes.read(Notes.all) == [2]


@pytest.mark.parametrize("method", ["read", "read_stale", "watch"])
@pytest.mark.parametrize("kind", [Notes, NotesInThread])
def test_a_query_that_exits_reaches_only_its_own_thread(kind, method):
    """It runs in the trio thread, which all replicas of the process share."""
    with blocking.open_replica("a", kind(), **parts()[1]) as notes, blocking.fail_after(30):
        ask = getattr(notes, method)
        with pytest.raises(SystemExit):
            next(ask(Notes.leave))
        assert notes.do(Notes.add, 1) == 1


async def test_a_signal_handler_can_exit_during_a_clients_query(monkeypatch):
    """It runs in the main thread, within whatever runs there."""
    monkeypatch.setattr("quorum._replica.queries.INLINE_SECONDS_MAX", 60)
    before = signal.signal(signal.SIGTERM, signal.SIG_IGN)
    try:
        with pytest.RaisesGroup(SystemExit, allow_unwrapped=True, flatten_subgroups=True):
            async with opened("client") as (notes, _):
                await notes.read(Notes.terminated)  # the first run is in another thread
                signal.signal(signal.SIGTERM, lambda *_: sys.exit(15))
                await notes.read(Notes.terminated)
    finally:
        signal.signal(signal.SIGTERM, before)
