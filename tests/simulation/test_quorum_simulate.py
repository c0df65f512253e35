"""`quorum.testing.simulate`: a user's machine and clients under faults, and what it finds."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import re
import threading
from collections import OrderedDict
from contextlib import suppress

import pytest
import trio
from attrs import define, field

from quorum import NOW, CommandFailed, ConfigError, Moment, QuorumError, command
from quorum.batteries import LeaseLost, hold
from quorum.batteries import Lock as Lease
from quorum.lowlevel import CommandMachine, open_session
from quorum.testing import SimulationFailed, simulate
from quorum.testing._determinism import CAUSES


class Counter(CommandMachine):
    """The smallest machine."""

    def __init__(self):
        self.total = 0

    def command(self, entry):
        if not entry.payload.isdigit():
            raise ValueError("not a number")
        self.total += int(entry.payload)
        return self.total

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, snapshot):
        self.total = int(snapshot)


async def count(client):
    """Reads, then writes, and looks at both."""
    before = await client.read(lambda counter: counter.total)
    after = await client.propose(b"%d" % client.random.randint(1, 9))
    assert after > before


def found_in(machine, workload=count, **options):
    """Return the failure that `simulate` reports."""
    with pytest.raises(SimulationFailed) as caught:
        simulate(machine, workload=workload, **options)
    return str(caught.value)


def test_a_correct_state_machine_passes_and_reports_its_coverage():
    """The report tells what happened, so that an empty run shows."""
    report = simulate(Counter, workload=count, seeds=range(6))

    assert report["runs"] == 6
    assert min(report["completed"], report["commands"]) > 60
    assert all(report[fault] for fault in ("interrupted", "crashes", "partitions", "restores"))


def test_a_machine_that_forgets_a_command_at_restore_is_found():
    """It is found when a restored replica is compared with one that was not restored."""

    class Forgetful(Counter):
        def restore(self, snapshot):
            self.total = max(0, int(snapshot) - 1)

    assert "State Machine Safety" in found_in(Forgetful)


class Array:
    """Its comparison has no truth value, like that of NumPy's arrays."""

    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, other):
        raise ValueError("the truth value is ambiguous")

    def __repr__(self):
        return "Array()"


async def add_one(client):
    """Write, and ignore the result."""
    await client.propose(b"1")


@pytest.mark.parametrize(
    "make",
    [lambda: memoryview(b"a"), lambda: (1, {"a": object()}), Array],
    ids=["view", "nested", "array"],
)
def test_results_that_cannot_be_copied_or_compared_raise_no_false_alarm(make):
    """A real server returns them to its caller."""

    class Unusual(Counter):
        def command(self, entry):
            super().command(entry)
            return make()

    simulate(Unusual, workload=add_one, seeds=[1], seconds=1)


def test_an_ordered_result_in_another_order_is_found():
    """The order is a part of its value."""
    rotations = itertools.count()

    class Rotating(Counter):
        def command(self, entry):
            super().command(entry)
            return OrderedDict.fromkeys("ab" if next(rotations) else "ba")

    assert "State Machine Safety" in found_in(Rotating, workload=add_one, seeds=[1])


def test_a_snapshot_that_no_server_would_save_is_found():
    """A server only logs it, and its log grows for ever."""

    class Views(Counter):
        def snapshot(self):
            return [memoryview(super().snapshot())]

    assert "must be bytes, not memoryview" in found_in(Views, seeds=[1])


def test_a_machine_with_its_own_randomness_is_found():
    """The error says that it is not deterministic."""

    class Dice(Counter):
        def command(self, entry):
            return super().command(entry) + random.randrange(2)

    assert "the machine is not deterministic" in found_in(Dice)


@define
class Jobs:
    """Two fields share their jobs."""

    all: dict[int, list[str]] = field(factory=dict)
    waiting: list[list[str]] = field(factory=list)

    @command
    def submit(self) -> None:
        """Add a job to both."""
        self.all[len(self.all)] = job = ["waits"]
        self.waiting.append(job)

    @command
    def claim(self) -> None:
        """Change it in one, and so in the other."""
        if self.waiting:
            self.waiting.pop(0)[0] = "runs"


async def work(client):
    """Submit and claim."""
    await client.replica.do(Jobs.submit)
    await client.replica.do(Jobs.claim)


@pytest.mark.long
def test_an_aliased_object_survives_snapshots():
    """Restored servers stay equal to the others."""
    simulate(Jobs, workload=work, seeds=range(2))


@define
class LuckyJobs(Jobs):
    """Each server gives its jobs other numbers."""

    @command
    def claim(self) -> None:
        """Change the state by chance."""
        self.all[0] = [f"runs {random.random()}"]


def test_divergence_is_reported_with_command_field_and_causes():
    """All results are alike, so there is nothing else to see."""

    async def claim(client):
        await client.replica.do(LuckyJobs.claim)

    said = found_in(LuckyJobs, claim)

    assert re.search(r"differs from .* after entry \d+, `claim`, or one before it", said)
    assert re.search(r", in `all` \(.*'runs 0.*, not .*'runs 0", said)
    assert CAUSES in said


def test_an_asyncio_workload_gets_a_clear_error():
    """The error replaces a less helpful one of Python."""

    async def foreign(client):
        await asyncio.sleep(0.1)

    assert "a workload runs on trio, not on asyncio" in found_in(Counter, foreign)


class Lock(CommandMachine):
    """Held by one at a time; each holder has a greater token than the one before."""

    def __init__(self):
        self.holder, self.token = "", 0

    def command(self, entry):
        what, who = entry.payload.decode().split()
        if what == "release":
            self.holder = "" if self.holder == who else self.holder
            return None
        if self.holder:
            return None
        self.holder, self.token = who, self.token + 1
        return self.token

    def snapshot(self):
        return json.dumps([self.holder, self.token]).encode()

    def restore(self, snapshot):
        self.holder, self.token = json.loads(snapshot)


async def use(client):
    """Take the lock in a session; all holders compare their tokens."""
    async with open_session(client.propose, random=client.random) as session:
        token = await session.propose(f"acquire {client.name}".encode())
        if token is not None:
            assert token > client.notes["token"], "an earlier holder had this token"
            client.notes["token"] = token
            await session.propose(f"release {client.name}".encode())


@pytest.mark.long
def test_a_lock_that_forgets_its_fencing_token_is_found():
    """All replicas agree, and all are wrong: only the clients can tell."""

    class Forgetful(Lock):
        def command(self, entry):
            if entry.payload.startswith(b"release"):
                self.token = 0
            return super().command(entry)

    simulate(Lock, workload=use, seeds=range(4))
    assert "an earlier holder had this token" in found_in(Forgetful, use)


@pytest.mark.long
def test_invariants_are_checked_on_every_replica_after_every_batch():
    """They also run after each restored snapshot."""
    seen = []

    def small(counter):
        seen.append(counter.total)
        assert counter.total < 40, "too much"

    said = found_in(Counter, invariant=small)

    assert "Invariant: AssertionError" in said
    assert "too much" in said
    assert len(set(seen)) < len(seen)


@pytest.mark.long
def test_in_the_end_replicas_are_compared_with_what_clients_know():
    """Acknowledged commands are all there, but indeterminate ones need not be."""

    async def workload(client):
        client.notes["asked"] += 1
        await client.propose(b"1")
        client.notes["acknowledged"] += 1

    def at_least(counters, notes):
        assert counters
        assert all(notes["acknowledged"] <= counter.total <= notes["asked"] for counter in counters)

    def all_of_it(counters, notes):
        assert all(counter.total == notes["asked"] for counter in counters), "some never happened"

    simulate(Counter, workload=workload, outcome=at_least, seeds=range(4))
    assert "Outcome: AssertionError" in found_in(Counter, workload, outcome=all_of_it)


@pytest.mark.long
def test_a_command_that_fails_unexpectedly_is_found():
    """`CommandMachine` turns an exception into a result, which the workload must expect."""

    async def wrong(client):
        await client.propose(b"x")

    async def expected(client):
        with pytest.raises(CommandFailed, match="not a number"):
            await client.propose(b"x")

    assert "CommandFailed" in found_in(Counter, wrong)
    with pytest.raises(SimulationFailed, match=r"no command succeeded.*not a number"):
        simulate(Counter, workload=expected, seeds=range(2))


@pytest.mark.long
def test_clients_live_in_virtual_time():
    """They sleep, give up, and have tasks, as in any program of trio's."""

    async def sleep_and_propose(client):
        start = trio.current_time()
        await trio.sleep(0.25)
        assert trio.current_time() == pytest.approx(start + 0.25)
        with trio.move_on_after(0.001):
            await client.propose(b"1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.propose, b"2")
            nursery.start_soon(client.propose, b"3")

    assert simulate(Counter, workload=sleep_and_propose, seeds=range(2))["completed"] > 10


@pytest.mark.long
def test_a_failing_run_says_what_happened_and_how_to_repeat_it(monkeypatch):
    """The error lists the faults, and the variable that it names repeats that seed alone."""

    class Forgetful(Counter):
        def restore(self, snapshot):
            self.total = 0

    said = found_in(Forgetful)
    seed, again = re.search(r"seed (\d+): .*repeat it: (.*)", said, re.DOTALL).groups()

    assert re.search(r"State Machine Safety: n\d differs .* once it has restored a snapshot", said)
    assert re.search(r"\d s  (n\d crashes|all .* are cut)\n", said)
    assert again.startswith(f"SIMULATE_SEED={seed} python -m pytest tests/simulation/")
    monkeypatch.setenv("SIMULATE_SEED", seed)
    assert said == found_in(Forgetful, seeds=[])


@pytest.mark.long
def test_a_nondeterministic_run_is_reported():
    """The command that should repeat it may not fail."""

    async def raising(client):
        await trio.sleep(random.random() / 10)  # so short that each run reaches 20
        await client.propose(b"1")
        assert await client.read(lambda counter: counter.total) < 20

    assert "the repetition was different" in found_in(Counter, raising)


def test_a_workload_that_never_completes_fails_the_run():
    """It must not look like one in which nothing went wrong."""

    async def stuck(client):
        await trio.sleep_forever()

    with pytest.raises(SimulationFailed, match="nothing was tested"):
        simulate(Counter, workload=stuck, seeds=[1])


async def test_simulate_refuses_to_run_inside_trio():
    """The error says what to do."""
    with pytest.raises(RuntimeError, match="call it from `def`"):
        simulate(Counter, workload=count)


class Store(CommandMachine):
    """Keys and numbers: `b"a 5"` puts 5 under "a"."""

    def __init__(self):
        self.values = {}

    def command(self, entry):
        key, value = entry.payload.decode().split()
        self.values[key] = int(value)

    def snapshot(self):
        return json.dumps(self.values, sort_keys=True).encode()

    def restore(self, snapshot):
        self.values = json.loads(snapshot)


async def once(client, command):
    """Make sure that it happens, exactly once."""
    async with open_session(client.propose, random=client.random) as session:
        await session.propose(command)


async def insist(client, command):
    """Make sure that it happens; it may happen twice."""
    while True:
        try:
            return await client.propose(command)
        except QuorumError:
            await trio.sleep(0.1)


def storing(write, **reading):
    """A workload that puts by `write`, and reads like this."""

    async def use(client):
        key = client.random.choice("ab")
        if client.random.random() < 0.5:
            value = client.unique()
            await client.put(key, value, write(client, f"{key} {value}".encode()))
        else:
            await client.get(key, client.read(lambda store: store.values.get(key), **reading))

    return use


@pytest.mark.long
def test_a_correctly_used_store_is_linearizable():
    """This holds under any faults of servers and messages."""
    simulate(Store, workload=storing(once), seeds=range(5))


@pytest.mark.long
def test_a_put_that_happens_twice_is_found():
    """A retry after an indeterminate error overwrites another client's put."""
    said = found_in(Store, storing(insist), seeds=range(100), clients=6)

    assert "Linearizability: no order of the calls explains the last of these" in said
    assert re.search(r"c\d got \d+$", said, re.MULTILINE)


@pytest.mark.long
def test_stale_reads_are_detected():
    """Reads with `max_age` are not linearizable."""
    assert "Linearizability" in found_in(Store, storing(once, max_age=5.0), seeds=range(100))


@define
class Tickets:
    """The short way: an object with commands."""

    sold: dict[int, str] = field(factory=dict)

    @command
    def sell(self, to: str) -> int:
        self.sold[len(self.sold) + 1] = to
        return len(self.sold)


async def buy(client):
    """An application at a server: it asks its own replica, and dies with it."""
    number = await client.replica.do(Tickets.sell, client.name)
    assert number not in client.notes["sold"] if client.notes["sold"] else True, "sold twice"
    client.notes["sold"] = {*(client.notes["sold"] or ()), number}
    assert await client.replica.read(lambda tickets: tickets.sold[number]) == client.name


def test_a_client_that_does_not_see_its_own_put_is_found():
    """Its put and its next get have the same virtual time; their order decides."""

    async def cached(client):
        copy = await client.read(lambda store: store.values.get("a"))

        async def read_copy():
            return copy

        value = client.unique()
        await client.put("a", value, client.propose(f"a {value}".encode()))
        await client.get("a", read_copy())

    assert "Linearizability" in found_in(Store, cached, seeds=range(5), clients=1)


@define
class ShortLease:
    """Ends after three seconds, but its token is not checked."""

    holder: str = ""
    until: float = 0.0

    @command
    def acquire(self, holder: str, at: Moment = NOW) -> bool:
        if self.holder and at.time < self.until:
            return False
        self.holder, self.until = holder, at.time + 3.0
        return True

    @command
    def release(self) -> None:
        assert self.holder, "nobody has the lease"
        self.holder = ""


async def hold_for_long(client):
    """Work for longer than the lease lasts."""
    if await client.replica.do(ShortLease.acquire, client.name):
        await trio.sleep(4)
        await client.replica.do(ShortLease.release)


@pytest.mark.long
def test_a_run_can_be_long_enough_for_a_lease_to_expire():
    """By default it is not, and a warning says so."""
    with pytest.warns(UserWarning, match="the faults of a run last for only 10 s"):
        simulate(ShortLease, workload=hold_briefly, seeds=range(2))
    assert "nobody has the lease" in found_in(ShortLease, hold_for_long, seconds=30.0)


async def hold_briefly(client):
    """Give the lease back at once."""
    if await client.replica.do(ShortLease.acquire, client.name):
        await client.replica.do(ShortLease.release)


@pytest.mark.long
def test_a_replicated_object_is_simulated_through_its_client_code():
    """`client.replica` behaves like the result of `open_replica`, under injected faults."""
    report = simulate(Tickets, workload=buy, seeds=range(5))

    assert report["completed"] > 20
    assert report["crashes"]


@pytest.mark.long
def test_nondeterministic_commands_are_detected():
    """Randomness in a command makes the replicas diverge."""

    @define
    class Lottery(Tickets):
        @command
        def sell(self, to: str) -> int:
            self.sold[random.randrange(10**6)] = to
            return len(self.sold)

    assert "State Machine Safety" in found_in(Lottery, buy_any)


async def buy_any(client):
    await client.replica.do(Tickets.sell, client.name)


async def work_alone(client):
    """The battery's own code, which renews a lease and gives up in time, is what is tried."""
    with suppress(LeaseLost):
        async with hold(client.replica, holder=client.name, ttl=0.6) as token:
            assert token > client.notes["token"], "an earlier holder had this token"
            client.notes["token"] = token
            client.notes["inside"] += 1
            try:
                assert client.notes["inside"] == 1, "two at a time"
                await trio.sleep(client.random.uniform(0, 4))
            finally:
                client.notes["inside"] -= 1


@pytest.mark.long
def test_a_holder_that_trusts_its_lease_for_too_long_is_found(monkeypatch):
    """Another client acquires the lock while the holder is partitioned."""
    simulate(Lease, workload=work_alone, seconds=6.0, seeds=range(5))

    monkeypatch.setattr("quorum.batteries._lock.TRUSTED_FRACTION", 5.0)
    assert "two at a time" in found_in(Lease, work_alone, seconds=6.0)


def test_a_crash_cancels_the_workload_in_the_process_of_its_server():
    cancelled = []

    async def stay(client):
        try:
            await client.replica.do(Tickets.sell, client.name)
            await trio.sleep(2)
        except trio.Cancelled:
            cancelled.append(client.name)
            raise

    report = simulate(Tickets, workload=stay, seeds=[1], servers=1)

    assert 0 < len(cancelled) <= report["interrupted"]


def test_a_threaded_state_machine_is_simulated_without_a_thread():
    """A real thread would race with the virtual clock."""
    threads = set()

    class Slow(Counter):
        in_thread = True

        def command(self, entry):
            threads.add(threading.current_thread())
            return super().command(entry)

    first, second = (simulate(Slow, workload=count, seeds=[1], seconds=2) for _ in range(2))

    assert first == second
    assert threads == {threading.current_thread()}


@define
class Unsavable:
    """Its command stores a value that no snapshot can have."""

    things: dict[str, int] = field(factory=dict)

    @command
    def keep(self) -> None:
        self.things["a"] = object  # type: ignore[assignment]


def test_a_state_that_cannot_be_saved_is_found():
    """A server would only log that, and go on."""

    class Broken(Counter):
        def state_digest(self):
            return b"%d" % self.total

        def snapshot(self):
            raise LookupError("not yet")

    assert re.search(r"LookupError in snapshot, line \d+: not yet", found_in(Broken))
    assert "things" in found_in(Unsavable, lambda client: client.replica.do(Unsavable.keep))


def test_the_result_of_a_read_is_a_copy():
    """Commands that follow do not change it, and changing it does not change the replica."""

    async def spoil(client):
        await client.propose(b"a 1")
        (await client.read(lambda store: store.values))["b"] = 2

    simulate(Store, workload=spoil, seeds=[0], seconds=0)


def test_a_server_that_stops_fails_the_run():
    """The error of its machine is in the message."""

    class Broken(Counter):
        def restore(self, snapshot):
            raise LookupError("not yet")

    assert re.search(r"n\d has stopped: MachineFailed.*not yet", found_in(Broken))


def test_mistakes_in_the_arguments_get_clear_errors():
    """Each of them would otherwise pass unnoticed, or look like a difference between replicas."""

    async def invariant(counter):
        assert counter.total < 0

    class Duck:
        snapshot = restore = apply = None

    with pytest.raises(TypeError, match="define it with `def`"):
        simulate(Counter, workload=count, invariant=invariant)
    with pytest.raises(ConfigError, match=r"is not a quorum\.lowlevel\.StateMachine"):
        simulate(Duck, workload=count)
    assert "returned False" in found_in(Counter, invariant=lambda counter: counter.total < 5)
    assert "or `await`" in found_in(Counter, invariant=lambda state: invariant(counter=state))
    assert "define it with `async def`" in found_in(Counter, lambda _client: None)
    assert "use `client.propose`" in found_in(Counter, buy_any)
