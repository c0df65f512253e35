"""Tests of quorum._replica.replica: a typed object on every server, each command once."""

from __future__ import annotations

from typing import assert_type

import pytest
import trio
from attrs import define, field

from quorum import NOW, CommandFailed, Config, Moment, Replica, Stopped, Unavailable, command
from quorum.errors import AppliedWithoutResult
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica

NAMES = ("ann", "bob", "cem")


@define
class Counter:
    """A total, and the numbers that made it."""

    total: int = 0
    numbers: list[int] = field(factory=list)

    @command
    def add(self, number: int) -> int:
        """Add a number, unless it is negative."""
        if number < 0:
            raise ValueError("only upwards")
        self.total += number
        self.numbers.append(number)
        return self.total

    @command
    def when(self, at: Moment = NOW) -> Moment:
        """Return this command's index and time."""
        return at

    @command(since=2)
    def reset(self) -> None:
        """Begin again."""
        self.total = 0

    @command
    def hoard(self, size: int) -> bytes:
        """Return an oversized result, or one of a class that is not supported."""
        self.total += 1
        return bytes(size) if size else object()  # type: ignore[return-value]

    def above(self, limit: int) -> bool:
        """Answer a query without changing the state."""
        return self.total > limit


@define
class Pair:
    """Two counters in one log."""

    left: Counter = field(factory=Counter)
    right: Counter = field(factory=Counter)


@define
class NewCounter(Counter):
    """The next release: a renamed method with a new argument, a new field, a new command."""

    step: int = 1
    add = None  # type: ignore[assignment]

    @command(name="add", added={"times": 3})
    def count(self, number: int, times: int = 1) -> int:
        """The renamed `add`."""
        self.total += number * times * self.step
        self.numbers.append(number)
        return self.total

    @command(since=3)
    def stride(self, step: int) -> None:
        """Count in steps."""
        self.step = step


class Cluster:
    """Three servers with a replicated object each."""

    def __init__(self, nursery, make=Counter, config=None) -> None:
        self.config = config or Config()
        self.network = MemoryNetwork()
        self.storages = {name: MemoryStorage(members=Members(voters=NAMES)) for name in NAMES}
        self.scopes: dict[str, trio.CancelScope] = {}
        self.make = make
        self._nursery = nursery

    async def start(self, name) -> Replica[Counter]:
        """Start a server, or start it again."""
        replica: Replica[Counter] = await self._nursery.start(self._serve, name)
        return replica

    async def _serve(self, name, *, task_status):
        link, storage = self.network.link(name), self.storages[name]
        with trio.CancelScope() as self.scopes[name]:
            async with open_replica(
                name, self.make(), storage=storage, links=link, config=self.config
            ) as replica:
                task_status.started(replica)
                await trio.sleep_forever()


@pytest.fixture
async def replicas(nursery) -> list[Replica[Counter]]:
    """Three replicas of one counter. Its tests ask for `autojump_clock`, too."""
    cluster = Cluster(nursery)
    return [await cluster.start(name) for name in NAMES]


async def test_any_server_takes_commands_and_reads(
    replicas: list[Replica[Counter]], autojump_clock
):
    """This works even before there is a leader, and the results are typed."""
    for replica in replicas:
        total = await replica.do(Counter.add, 5)
        assert_type(total, int)
        assert total == await replica.read(lambda counter: counter.total)
    assert await replicas[0].read(Counter.above, 14)
    assert not await replicas[0].read(Counter.above, limit=15)


async def test_type_checkers_find_wrong_arguments(replicas: list[Replica[Counter]], autojump_clock):
    """The ignored errors below are errors: mypy reports an ignore without one."""
    with pytest.raises(TypeError):
        await replicas[0].do(Counter.add, "5")  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        await replicas[0].do(Counter.add)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match=r"Counter.above is not a command: mark it"):
        await replicas[0].do(Counter.above, 5)
    with pytest.raises(TypeError, match=r"Counter.add is a command: use `do`"):
        await replicas[0].read(Counter.add, 5)


async def test_an_exception_in_a_command_is_raised_at_the_caller(replicas, autojump_clock):
    """The error is the same as with `Server.propose`."""
    with pytest.raises(CommandFailed, match=r"^only upwards$"):
        await replicas[1].do(Counter.add, -1)


@pytest.mark.parametrize("size", [0, 1 << 24])
async def test_a_command_whose_result_cannot_arrive_was_applied(replicas, autojump_clock, size):
    """The error's type says so, because a retry would apply the command twice."""
    with pytest.raises(AppliedWithoutResult, match="was applied"):
        await replicas[1].do(Counter.hoard, size)
    assert 1 == await replicas[0].read(lambda counter: counter.total)


@pytest.mark.long
async def test_an_answer_that_is_lost_after_a_long_idle_time_is_not_indeterminate(
    nursery, autojump_clock
):
    """The old session may have ended meanwhile, so the command gets a new one."""
    cluster = Cluster(nursery, config=Config.wan())
    replicas = {name: await cluster.start(name) for name in NAMES}
    leader = await replicas["ann"].server.wait_leader()
    follower = next(name for name in NAMES if name != leader)
    await replicas[follower].do(Counter.add, 1)
    await trio.sleep(700.0)

    cluster.network.cut(leader, follower)
    async with trio.open_nursery() as tries:
        tries.start_soon(replicas[follower].do, Counter.add, 1)
        await trio.sleep(6.0)
        cluster.network.heal()
    assert 2 == await replicas[follower].read(lambda counter: counter.total)


async def test_reads_return_copies(replicas, autojump_clock):
    """Otherwise a caller could change one replica and not the others."""
    await replicas[0].do(Counter.add, 5)
    numbers = await replicas[0].read(lambda counter: counter.numbers)
    numbers.append(6)
    assert [5] == await replicas[0].read_stale(lambda counter: counter.numbers)


async def test_time_and_index_come_from_the_log(replicas, autojump_clock):
    """Later commands have higher ones."""
    first = await replicas[0].do(Counter.when)
    await trio.sleep(2)
    second = await replicas[1].do(Counter.when)
    assert second.index > first.index
    assert 1.9 < second.time - first.time < 2.5


async def test_a_command_is_applied_once_when_leaders_fail(nursery, autojump_clock):
    """The leader is repeatedly stopped and restarted while clients add numbers."""
    cluster = Cluster(nursery)
    replicas = {name: await cluster.start(name) for name in NAMES}
    done = []

    async def add(name):
        for _ in range(30):
            while True:
                try:
                    done.append(await replicas[name].do(Counter.add, 1))
                except Stopped:  # its text says that this one may have happened
                    await trio.sleep(0.1)
                else:
                    break

    async with trio.open_nursery() as writers:
        writers.start_soon(add, "ann")
        writers.start_soon(add, "bob")
        for _ in range(3):  # only cem is stopped, so no outcome is unknown
            await trio.sleep(0.3)
            await replicas["ann"].server.wait_leader()
            for replica in replicas.values():
                if replica.server.is_leader and replica.server.name != "cem":
                    await replica.server.transfer_leadership("cem")
            cluster.scopes["cem"].cancel()
            await trio.sleep(0.3)
            replicas["cem"] = await cluster.start("cem")
    assert 60 == await replicas["cem"].read(lambda counter: counter.total)
    assert sorted(done) == [*range(1, 61)]


async def test_all_calls_fail_once_the_server_has_stopped(nursery, autojump_clock):
    """No caller waits for a server that has stopped."""
    cluster = Cluster(nursery)
    replica = await cluster.start("ann")  # alone: nothing is committed
    errors = []

    async def ask(request):
        with pytest.raises(Stopped) as caught:
            await request()
        errors.append(str(caught.value))

    async with trio.open_nursery() as callers:
        callers.start_soon(ask, lambda: replica.do(Counter.add, 1))
        callers.start_soon(ask, lambda: replica.read(Counter.above, 1))
        await trio.sleep(5)
        cluster.scopes["ann"].cancel()
    await ask(lambda: replica.do(Counter.add, 1))
    assert 3 == len(errors)


@pytest.mark.long
async def test_an_expired_session_is_replaced(nursery, autojump_clock):
    """An hour of silence costs a caller nothing."""
    slow = Config(heartbeat=5, election_timeout=50, disk_grace=50)
    cluster = Cluster(nursery, config=slow)
    replicas = [await cluster.start(name) for name in NAMES]
    await replicas[0].do(Counter.add, 5)
    await trio.sleep(3600)
    await replicas[1].do(Counter.add, 5)
    async with trio.open_nursery() as callers:
        for _ in range(5):
            callers.start_soon(replicas[0].do, Counter.add, 1)
    assert 15 == await replicas[2].read(lambda counter: counter.total)


async def test_watch_yields_each_changed_value(replicas, autojump_clock):
    """The watcher gets the current value first, then changes from any server."""
    seen = []

    async def look():
        async for total in replicas[2].watch(lambda counter: counter.total):
            seen.append(total)
            if total == 6:
                return

    async with trio.open_nursery() as nursery:
        nursery.start_soon(look)
        await trio.sleep(1)
        await replicas[0].do(Counter.add, 5)
        await trio.sleep(1)
        await replicas[0].do(Counter.when)
        await replicas[1].do(Counter.add, 1)
    assert [0, 5, 6] == seen


async def test_a_watcher_may_mutate_its_results(replicas, autojump_clock):
    """It does not miss a value that equals what it has made of the last one."""
    watch = replicas[0].watch(lambda counter: [counter.total])
    (await anext(watch))[0] = 5
    await replicas[0].do(Counter.add, 5)
    with trio.fail_after(10):
        assert [5] == await anext(watch)


async def test_a_rolling_upgrade_keeps_the_cluster_working(nursery, autojump_clock):
    """Both understand each other all the time, and what is new works after the upgrade."""
    cluster = Cluster(nursery)
    replicas = {name: await cluster.start(name) for name in NAMES}
    cluster.make = NewCounter
    for name in NAMES:
        await replicas[name].do(Counter.add, 1)
        cluster.scopes[name].cancel()
        await trio.sleep(2)
        replicas[name] = await cluster.start(name)
        new: Replica[NewCounter] = replicas[name]  # type: ignore[assignment]
        await new.do(NewCounter.count, 1)
        if name != NAMES[-1]:
            with pytest.raises(ValueError, match=r"`times` = 5 for NewCounter.count is new"):
                await new.do(NewCounter.count, 1, times=5)
    await new.do(NewCounter.stride, 10)
    assert 56 == await new.do(NewCounter.count, 1, times=5)


async def test_parts_have_the_same_interface_as_their_parent(nursery, autojump_clock):
    """Several objects share one log."""
    cluster = Cluster(nursery, Pair)
    pairs: list[Replica[Pair]] = [await cluster.start(name) for name in NAMES]  # type: ignore[misc]
    left, right = pairs[0].part(lambda pair: pair.left), pairs[1].part(lambda pair: pair.right)
    assert (1, 2) == (await left.do(Counter.add, 1), await right.do(Counter.add, 2))
    assert (1, 2) == await pairs[2].read(lambda pair: (pair.left.total, pair.right.total))
    with pytest.raises(TypeError, match="is not the value of a field of Pair"):
        pairs[0].part(lambda pair: Counter())


async def test_a_command_of_another_class_is_not_written(nursery, autojump_clock):
    """No server could apply it, now or after a restart."""
    cluster = Cluster(nursery, Pair)
    pair, *_ = [await cluster.start(name) for name in NAMES]
    with pytest.raises(TypeError, match=r"Counter\.add is not a command of Pair"):
        await pair.do(Counter.add, 1)
    with pytest.raises(AttributeError, match=r"a replica has no 'add': .* `do\(Class.add, ...\)`"):
        pair.add(1)  # type: ignore[attr-defined]
    assert 0 == await pair.read(lambda pair: pair.left.total)  # type: ignore[attr-defined]


async def test_a_call_without_a_majority_times_out(nursery, autojump_clock):
    """It says what became of the command; after a read nothing is in doubt."""
    cluster = Cluster(nursery)
    replica = await cluster.start("ann")
    for request in (replica.do(Counter.add, 1), replica.read(Counter.above, 1)):
        with pytest.raises(Unavailable, match=r"no success within 1\d s.*Nothing was written"):
            await request


@pytest.mark.long
async def test_a_watch_says_when_its_server_is_behind(nursery, autojump_clock):
    """It does not hide that it may miss changes, and continues by itself."""
    cluster = Cluster(nursery)
    replicas = {name: await cluster.start(name) for name in NAMES}
    lonely, *others = NAMES
    watch = replicas[lonely].watch(lambda counter: counter.total)
    assert 0 == await anext(watch)
    with trio.move_on_after(60) as quiet:
        await anext(watch)
    assert quiet.cancelled_caught
    assert watch.connected

    for name in others:
        cluster.scopes[name].cancel()
    with trio.move_on_after(60):
        await anext(watch)
    assert not watch.connected

    await (await cluster.start(others[0])).do(Counter.add, 5)
    assert 5 == await anext(watch)
    await trio.sleep(5)
    assert watch.connected
