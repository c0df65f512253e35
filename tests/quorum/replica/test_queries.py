"""Large results and slow queries leave the event loop. Callers can see errors and the state."""

import asyncio
import json
import os
import threading
import traceback
from decimal import Decimal

import cbor2
import pytest
import trio
from attrs import define, evolve, field

import quorum
from quorum import aio, blocking, command
from quorum._calls.protocol import details_for_client
from quorum._cli.app import main
from quorum._machine import result_codec
from quorum._machine.state_machine import error_of
from quorum._objects import commands, large_results
from quorum._objects.failures import failure_of
from quorum._replica.queries import Query
from quorum._values import changes
from tests.quorum.calls.test_slow_calls import CONFIG, parts
from tests.quorum.disk_cluster import until
from tests.quorum.replica.test_watches import Watchers


def tax_rate_of(country):
    return {"DE": 19}[country]


@define
class Order:
    total: Decimal


@define
class Shop:
    orders: list[Order] = field(factory=list)

    @command
    def add(self, count: int, country: str = "DE") -> None:
        self.orders += [Order(Decimal(tax_rate_of(country))) for _ in range(count)]

    @command
    def refund_last(self) -> None:
        self.orders[-1].total = Decimal(0)

    @command
    def take_all(self) -> list[Order]:
        taken, self.orders = self.orders, []
        return taken

    def listing(self) -> list[Order]:
        return self.orders

    def tax(self, country: str) -> int:
        return int(tax_rate_of(country))


ORDERS = [Order(Decimal(19))] * 50


@pytest.fixture(autouse=True)
def _few_orders_are_large(monkeypatch):
    monkeypatch.setattr(large_results, "INLINE_VALUES_MAX", 20)
    monkeypatch.setattr(large_results, "INLINE_BYTES_MAX", 20)


@pytest.mark.parametrize("fork", [True, False])
async def test_a_large_result_is_encoded_once_outside_the_loop(fork, monkeypatch, tmp_path):
    """The query is known to be quick, so only the size of its result shows the danger."""
    encode, loop = commands.CommandMethod.encode_answer, (os.getpid(), threading.get_ident())

    def note_place(*arguments):
        with (tmp_path / "places").open("a") as places:
            places.write("loop " if (os.getpid(), threading.get_ident()) == loop else "outside ")
        return encode(*arguments)

    address, options = parts()
    options["config"] = evolve(CONFIG, fork=fork)
    async with (
        quorum.lowlevel.open_replica("a", Shop(), **options),
        quorum.connect(address) as shop,
    ):
        watch = shop.watch(Shop.listing)
        assert await anext(watch) == []
        await shop.do(Shop.add, 50)
        monkeypatch.setattr(commands.CommandMethod, "encode_answer", note_place)
        assert await shop.read(Shop.listing) == await anext(watch) == ORDERS
    assert (tmp_path / "places").read_text() == "outside outside "


async def test_no_command_changes_a_result_while_a_thread_copies_it(monkeypatch):
    """Raft commits the command meanwhile."""
    export, began, may_end = Query.export, threading.Event(), threading.Event()

    def export_slowly(query, result):
        began.set()
        assert may_end.wait(20)
        return export(query, result)

    async def write():
        await until(began.is_set)
        commit = shop.server.statistics().commit
        calls.start_soon(shop.do, Shop.add, 1)
        await until(lambda: shop.server.statistics().commit > commit)
        may_end.set()

    monkeypatch.setattr(Query, "export", export_slowly)
    async with (
        quorum.lowlevel.open_replica("a", Shop(), **parts()[1]) as shop,
        trio.open_nursery() as calls,
    ):
        await shop.do(Shop.add, 50)
        calls.start_soon(write)
        assert await shop.read(Shop.listing) == ORDERS


def test_the_facades_copy_large_results_outside_the_loop(monkeypatch):
    """`read`, `read_stale` and `watch` take different ways to the trio thread."""
    in_loop = []

    def note_copy(order, _memo):
        in_loop.append(trio.lowlevel.in_trio_run())
        return Order(order.total)

    async def use_asyncio():
        async with aio.open_replica("a", Shop(), **parts()[1]) as shop:
            await shop.do(Shop.add, 50)
            assert await shop.read(Shop.listing) == await shop.read_stale(Shop.listing) == ORDERS
            assert await anext(shop.watch(Shop.listing)) == ORDERS

    monkeypatch.setattr(Order, "__deepcopy__", note_copy, raising=False)
    asyncio.run(use_asyncio())
    with blocking.open_replica("a", Shop(), **parts()[1]) as shop:
        shop.do(Shop.add, 50)
        assert shop.read(Shop.listing) == shop.read_stale(Shop.listing) == ORDERS
        assert next(shop.watch(Shop.listing)) == ORDERS
    assert set(in_loop) == {False}


async def test_watches_of_a_replica_compare_large_results_outside_the_loop(monkeypatch):
    """In the loop, the comparisons for all watchers would add up to one long pause."""
    in_loop, compare = [], changes._any_changed

    def note_comparison(*arguments):
        in_loop.append(trio.lowlevel.in_trio_run())
        return compare(*arguments)

    monkeypatch.setattr(changes, "_any_changed", note_comparison)
    async with (
        quorum.lowlevel.open_replica("a", Shop(), **parts()[1]) as shop,
        trio.open_nursery() as tasks,
    ):
        await shop.do(Shop.add, 50)
        watchers = Watchers(shop, tasks)
        seen = [watchers.follow(shop.watch(Shop.listing)) for _ in range(3)]
        await until(watchers.are_idle)
        in_loop.clear()  # a watcher that joins late compares its first result by itself
        await shop.do(Shop.add, 0)
        await until(lambda: in_loop)
        await shop.do(Shop.refund_last)
        await until(lambda: all(results[-1][-1].total == 0 for results in seen))
        tasks.cancel_scope.cancel()
    assert [len(results) for results in seen] == [2, 2, 2]
    assert set(in_loop) == {False}


def test_an_asyncio_client_decodes_a_large_result_outside_its_loop(monkeypatch):
    """A watcher that is cancelled meanwhile gets that result at its next call."""
    decode = commands.CommandMethod.client_result
    began, may_end = threading.Event(), threading.Event()

    def decode_slowly(*arguments):
        began.set()
        assert may_end.wait(20)
        return decode(*arguments)

    async def cancel_and_resume():
        async with aio.connect(address) as shop:
            watch = shop.watch(Shop.listing)
            first = asyncio.ensure_future(anext(watch))
            await asyncio.to_thread(began.wait, 20)
            assert first.cancel()
            may_end.set()
            assert await asyncio.wait_for(anext(watch), 20) == ORDERS

    monkeypatch.setattr(commands.CommandMethod, "client_result", decode_slowly)
    address, options = parts()
    with blocking.open_replica("a", Shop(), **options) as replica:
        replica.do(Shop.add, 50)
        asyncio.run(cancel_and_resume())


@pytest.mark.parametrize("is_remote", [False, True])
async def test_a_large_result_of_a_command_is_decoded_outside_the_loop(is_remote, monkeypatch):
    """A caller that is cancelled meanwhile still gets it, because nobody else has these orders."""
    method = "client_result" if is_remote else "decode_result"
    decode, scope, taken = getattr(commands.CommandMethod, method), trio.CancelScope(), None

    def cancel_and_decode(*arguments):
        trio.from_thread.run_sync(scope.cancel)  # this raises in the event loop
        return decode(*arguments)

    address, options = parts()
    async with (
        quorum.lowlevel.open_replica("a", Shop(), **options) as own,
        quorum.connect(address) as other,
    ):
        await own.do(Shop.add, 50)
        monkeypatch.setattr(commands.CommandMethod, method, cancel_and_decode)
        with scope:
            taken = await (other if is_remote else own).do(Shop.take_all)
    assert scope.cancel_called
    assert taken == ORDERS


async def test_a_cancellation_that_arrives_with_the_answer_does_not_lose_it():
    """Trio starts no thread for a cancelled task, unless that is shielded."""
    result = None
    with trio.CancelScope() as scope:
        scope.cancel()
        result = await large_results.decode_command_result(lambda: ORDERS)
    assert result == ORDERS


def test_with_in_thread_the_loop_converts_no_large_result_of_a_command(monkeypatch):
    """The documents name this remedy. The caller here is in the server's own process."""
    in_loop = []

    def note_place(order, total):
        in_loop.append(trio.lowlevel.in_trio_run())
        order.total = total

    async def take_all():
        async with aio.open_replica("a", Shop(), **parts()[1]) as shop:
            await shop.do(Shop.add, 50)
            monkeypatch.setattr(Order, "__init__", note_place)
            assert await shop.do(Shop.take_all) == ORDERS

    monkeypatch.setattr(Shop, "in_thread", True, raising=False)
    asyncio.run(take_all())
    assert set(in_loop) == {False}


def test_a_slow_query_of_a_client_never_runs_in_the_loop(monkeypatch):
    """The server keeps answering, so the client has no reason to ask another one."""
    in_loop = []
    monkeypatch.setattr("quorum._replica.queries.INLINE_SECONDS_MAX", -1)

    def note_place(_country):
        in_loop.append(trio.lowlevel.in_trio_run())
        return 7

    monkeypatch.setitem(globals(), "tax_rate_of", note_place)
    address, options = parts()
    with blocking.open_replica("a", Shop(), **options), blocking.connect(address) as shop:
        assert [shop.read(Shop.tax, "FR") for _ in range(2)] == [7, 7]
    assert in_loop == [False, False]


def test_an_exception_reaches_the_caller_with_its_traceback():
    """The bug is two calls deep, in a command or a query."""

    async def add_in_asyncio():
        async with aio.connect(address) as shop:
            await asyncio.gather(shop.do(Shop.add, 1), shop.do(Shop.add, 1, "FR"))

    address, options = parts()
    with (
        blocking.open_replica("a", Shop(), **options) as replica,
        blocking.connect(address) as client,
    ):
        for call in (
            lambda: replica.do(Shop.add, 1, "FR"),
            lambda: client.do(Shop.add, 1, "FR"),
            lambda: client.read(Shop.tax, "FR"),
            lambda: asyncio.run(add_in_asyncio()),
        ):
            with pytest.raises(KeyError) as raised:
                call()
            assert "in tax_rate_of" in "".join(traceback.format_exception(raised.value))


def test_a_traceback_is_not_stored_and_does_not_disturb_an_older_client():
    """Sessions are replicated, and the paths of files differ between machines."""
    with pytest.raises(KeyError) as raised:
        tax_rate_of("FR")
    failed = failure_of(raised.value)
    stored = result_codec.encode(failed, bytes_max=9999)
    assert stored == result_codec.encode(failure_of(KeyError("FR")), bytes_max=9999)
    error = error_of(failed)
    assert isinstance(error, quorum.CommandFailed)
    assert cbor2.loads(details_for_client(error)) == cbor2.loads(failed.details)


def test_show_prints_the_object_or_one_field(capsys):
    """The command does not know the class."""
    address, options = parts()
    with blocking.open_replica("a", Shop(), **options) as shop:
        shop.do(Shop.add, 50)
        assert main(["show", address]) == 0
        assert json.loads(capsys.readouterr().out) == {"orders": [{"total": "19"}] * 50}
        assert main(["show", address, "orders.3.total"]) == 0
        assert capsys.readouterr().out == '"19"\n'
        assert main(["show", address, "order"]) == 1
        assert "it has orders" in capsys.readouterr().err


def test_show_prints_a_servers_own_state_without_a_read_barrier(capsys, monkeypatch):
    """The runbook needs that in a tie, when every barrier fails."""
    address, options = parts()
    with blocking.open_replica("a", Shop(), **options) as shop:
        shop.do(Shop.add, 1)
        monkeypatch.setattr("quorum.Server.read_barrier", None)
        assert main(["show", "--stale", address, "orders.0.total"]) == 0
        assert capsys.readouterr().out == '"19"\n'
        monkeypatch.undo()


def test_commands_default_to_quorum_servers_and_show_dotted_keys(capsys, monkeypatch, tmp_path):
    @define
    class Hosts:
        ports: dict[str, list[int]]

        @command
        def touch(self) -> None:
            """Do nothing."""

    address, options = parts()
    with blocking.open_replica("a", Hosts({"10": [1], "10.0.0.1": [80]}), **options) as hosts:
        hosts.do(Hosts.touch)
        monkeypatch.setenv("QUORUM_SERVERS", "127.0.0.1:1")
        assert main(["show", "--stale", address, "ports.10.0"]) == 0
        monkeypatch.setenv("QUORUM_SERVERS", address)
        assert main(["show", "ports.10.0.0.1.0"]) == 0
        assert main(["show", "--timeout", "30", "ports.10.0"]) == 0
        assert capsys.readouterr().out == "1\n80\n1\n"
        file = str(tmp_path / ("file" if os.name == "nt" else "2027-01-01T10:30"))
        for line in (["status"], ["members", "list"], ["backup", "save", file]):
            assert main(line) == 0
        assert main(["members", "replace", "nobody", "b", "127.0.0.1:1"]) == 1
        assert "the members are a" in capsys.readouterr().err
