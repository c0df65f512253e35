"""Idle watches cost a write little, and miss no change. The tests count runs of queries."""

from contextlib import asynccontextmanager

import pytest
import trio
from attrs import define, field

import quorum
from quorum import command
from quorum._replica import watches
from quorum._replica.queries import Query
from quorum.batteries import Dict, Leases, Locks, Set
from quorum.testing import open_cluster
from tests.quorum.calls.test_slow_calls import parts
from tests.quorum.disk_cluster import until

CLOCK: list[float] = []
"""Stands for the time, which no command changes."""


@define
class Shop:
    orders: int = 0
    flags: Dict[str, list[str]] = field(factory=Dict)
    leases: Leases[str] = field(factory=Leases)
    locks: Locks = field(factory=Locks)
    names: Set[str] = field(factory=Set)

    @command
    def order(self) -> None:
        self.orders += 1

    @command
    def enable(self, flag: str, customer: str) -> None:
        self.flags.items.setdefault(flag, []).append(customer)

    def all_flags(self) -> dict[str, list[str]]:
        return self.flags.items

    def is_open(self) -> bool:
        return not CLOCK

    def share(self) -> float:
        return 1 / (1 - self.orders)


@pytest.fixture
def runs(monkeypatch):
    """The queries whose results were encoded or copied."""
    found, export = [], Query.export

    def note(query, result):
        found.append(query)
        return export(query, result)

    monkeypatch.setattr(Query, "export", note)
    return found


@pytest.fixture(params=["replica", "client"])
def open_shop(request):
    @asynccontextmanager
    async def opened():
        address, options = parts()
        async with (
            quorum.lowlevel.open_replica("a", Shop(), **options) as replica,
            quorum.connect(address, Shop) as client,
            trio.open_nursery() as nursery,
        ):
            await replica.do(Shop.enable, "beta", "eva")
            yield replica if request.param == "replica" else client, Watchers(replica, nursery)
            nursery.cancel_scope.cancel()

    return opened


class Watchers:
    def __init__(self, replica, nursery):
        self.groups, self._nursery, self._count = replica._session.watches._groups, nursery, 0

    def follow(self, watch):
        """Return the list that gets the results."""

        async def collect():
            async for result in watch:
                results.append(result)  # noqa: PERF401 - the test looks meanwhile

        results: list[object] = []
        self._count += 1
        self._nursery.start_soon(collect)
        return results

    def are_idle(self):
        shared = [watch for group in self.groups.values() for watch in group.watches.values()]
        return sum(len(watch.callers) - len(watch.new_callers) for watch in shared) == self._count


async def test_equal_watches_share_one_query_evaluation(open_shop, runs):
    """Each watcher still gets an object of its own."""
    async with open_shop() as (shop, watchers):
        seen = [watchers.follow(shop.watch(Shop.all_flags)) for _ in range(12)]
        await until(watchers.are_idle)
        runs.clear()
        for _ in range(5):
            await shop.do(Shop.order)
        await shop.do(Shop.enable, "beta", "bo")
        await until(lambda: all(results[1:] == [{"beta": ["eva", "bo"]}] for results in seen))
        assert len(runs) < len(seen)
        assert seen[0][1] is not seen[1][1]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "query", "write", "rest"),
    [
        ("leases", Leases.get, Leases.put, ["up"]),
        ("flags", Dict.__contains__, Dict.put, [[]]),
        ("names", Set.__contains__, Set.add, []),
        ("locks", Locks.is_free, Locks.acquire, ["eva", 60.0]),
    ],
)
async def test_a_watch_of_a_key_wakes_only_for_it(open_shop, runs, name, query, write, rest):
    """Neither another key nor another built-in type concerns it."""
    async with open_shop() as (shop, watchers):
        part = shop.part(lambda it: getattr(it, name))
        await part.do(write, "a", *rest)
        seen = [watchers.follow(part.watch(query, key)) for key in "abcd"]
        await until(watchers.are_idle)
        runs.clear()
        await shop.part(lambda it: it.names).do(Set.add, "eva")
        await part.do(write, "other", *rest)
        await part.do(write, "d", *rest)
        await until(lambda: len(seen[-1]) == 2)
        assert {(*run.args, *run.kwargs.values()) for run in runs} == {("d",)}


async def test_a_watch_of_a_key_sees_a_change_in_place(open_shop, runs):
    """The application's command bypasses the built-in type and its change tracking."""
    async with open_shop() as (shop, watchers):
        flags = shop.part(lambda it: it.flags)
        beta, other = (watchers.follow(flags.watch(Dict.get, key)) for key in ("beta", "other"))
        await until(watchers.are_idle)
        runs.clear()
        await flags.do(Dict.put, "other", [])
        await until(lambda: other == [None, []])
        assert len(runs) == 1
        await shop.do(Shop.enable, "beta", "bo")
        await until(lambda: beta == [["eva"], ["eva", "bo"]])


async def test_a_watch_continues_after_an_error_of_its_query(open_shop):
    """The shared run fails, and the watcher gets that exception."""
    async with open_shop() as (shop, _):
        watch = shop.watch(Shop.share)
        assert await anext(watch) == 1
        await shop.do(Shop.order)
        with pytest.raises(ZeroDivisionError):
            await anext(watch)
        await shop.do(Shop.order)
        assert await anext(watch) == -1


async def test_all_watches_get_a_bounded_share_of_the_time(autojump_clock):
    """A run takes 10 ms of virtual time. Closures of one function do not share their results."""
    costs = []

    def costly(number):
        def query(shop):
            costs.append(0.01)
            autojump_clock.jump(0.01)
            return number, shop.orders == 100

        return query

    async with open_cluster(Shop, names=["a"]) as cluster, trio.open_nursery() as nursery:
        shop = cluster.replicas["a"]
        watchers = Watchers(shop, nursery)
        seen = [watchers.follow(shop.watch(costly(number))) for number in range(5)]
        watchers.follow(shop.watch(lambda it: [costly(5)(it)]))
        await until(watchers.are_idle)
        costs.clear()
        began = trio.current_time()
        for _ in range(100):
            await shop.do(Shop.order)
            await trio.sleep(0.01)
        assert sum(costs) < 1.2 * watches.TIME_SHARE * (trio.current_time() - began)
        await until(lambda: [results[-1] for results in seen] == [(n, True) for n in range(5)])
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await until(lambda: not watchers.groups)


async def test_a_costly_watch_delays_only_itself(autojump_clock):
    """All are watches of one function. A run for "web" takes 100 ms of virtual time."""

    def query(shop, name, _token):
        autojump_clock.jump(0.1 if name == "web" else 0.0001)
        return shop.orders

    async with open_cluster(Shop, names=["a"]) as cluster, trio.open_nursery() as nursery:
        shop = cluster.replicas["a"]
        watchers = Watchers(shop, nursery)
        costly = [watchers.follow(shop.watch(query, "web", token)) for token in range(10)]
        cheap = shop.watch(query, "db", 0)
        await until(watchers.are_idle)
        await anext(cheap)
        for orders in range(1, 10):
            await shop.do(Shop.order)
            with trio.fail_after(0.5):
                assert await anext(cheap) == orders
            await trio.sleep(0.2)
        await trio.sleep(watches.THROTTLE_SECONDS_MAX + 2)
        assert {results[-1] for results in costly} == {9}
        nursery.cancel_scope.cancel()


async def test_a_late_caller_of_a_costly_watch_delays_no_other_late_caller(autojump_clock):
    """Each asks again after another caller has got the result, so it needs a run of its own."""

    def query(shop, name):
        autojump_clock.jump(1 if name == "web" else 0.0001)
        return shop.orders

    async with open_cluster(Shop, names=["a"]) as cluster, trio.open_nursery() as nursery:
        shop = cluster.replicas["a"]
        watchers = Watchers(shop, nursery)
        costly = shop.watch(query, "web")
        cheap = shop.watch(query, "db")
        for late_watch, name in ((costly, "web"), (cheap, "db")):
            watchers.follow(shop.watch(query, name))
            await anext(late_watch)
        await trio.sleep(20)
        await shop.do(Shop.order)
        await trio.sleep(20)

        assert 1 == await anext(costly)
        with trio.fail_after(0.5):
            assert 1 == await anext(cheap)
        nursery.cancel_scope.cancel()


async def test_a_new_watch_never_gets_the_result_of_an_older_one(open_shop):
    """The query reads a clock, so its result has changed without a command."""
    CLOCK.clear()
    async with open_shop() as (shop, watchers):
        first = watchers.follow(shop.watch(Shop.is_open))
        await until(watchers.are_idle)
        CLOCK.append(20.0)
        second = watchers.follow(shop.watch(Shop.is_open))
        await until(lambda: second)
        await trio.sleep(0.1)
        await shop.do(Shop.order)
        await until(lambda: first == [True, False] and watchers.are_idle())
        assert second == [False]


async def test_idle_watches_of_a_client_share_their_read_barriers(monkeypatch):
    """The client does not ask repeatedly, and still learns that its server is cut off."""
    monkeypatch.setattr("quorum._calls.protocol.POLL_SECONDS", 0.01)
    monkeypatch.setattr("quorum._replica.service.service_health.BEHIND_CHECK_SECONDS", 0.01)
    address, options = parts()

    async def fail():
        raise quorum.Unavailable("no leader answers")

    async with (
        quorum.lowlevel.open_replica("a", Shop(), **options) as replica,
        quorum.connect(address) as client,
        trio.open_nursery() as nursery,
    ):
        watchers, watch = Watchers(replica, nursery), client.watch(Shop.all_flags)
        watchers.follow(watch)
        await until(watchers.are_idle)
        (request,) = client._shared.driver._core._queues.requests
        number = request.number
        await trio.sleep(0.1)
        assert request.number == number
        monkeypatch.setattr(replica.server, "read_barrier", fail)
        await until(lambda: not watch.connected)
        nursery.cancel_scope.cancel()


async def test_a_large_result_is_not_repeated_after_a_change_that_its_caller_has_missed():
    """The caller arrives during a run, whose result it must not get. The next run undoes that."""
    watch = watches._SharedWatch(Query((), Shop.all_flags, (), {}))
    caller = watches._WaitingTask(known_fingerprint="old", index_min=1, run_min=2, watch=watch)
    watch.callers[caller] = watch.new_callers[caller] = None
    for result in ("missed", "old", "new"):
        watch.run_count += 1
        watch.publish(
            await watch.compare_in_thread(watches.Update(watch.run_count, result, result))
        )
        assert (result == "new") == caller.woken.is_set()
