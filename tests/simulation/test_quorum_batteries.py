"""Each replicated data structure keeps its guarantees under simulated faults."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import cbor2
import pytest
import trio
from attrs import define, frozen

from quorum._objects.commands import command_of, encode
from quorum.batteries import Counter, Dict, LeaseLost, Lock, Locks, Queue, Set, Value, hold
from quorum.lowlevel import Replicated
from quorum.testing import Client, simulate
from tests.simulation.raft.world import run
from tests.simulation.settings import draw_seconds


@frozen
class Done:
    """One command as all replicas applied it."""

    time: float
    name: str
    arguments: dict[str, Any]
    result: Any


@define
class History:
    """The commands applied at each index; the simulator checks that all replicas agree."""

    make: Callable[[], Any]
    done: dict[int, Done]

    def machine(self) -> Replicated[Any]:
        """A machine that writes it down."""
        history = self

        class Recorded(Replicated[Any]):
            def apply(self, entries):
                results = super().apply(entries)
                for entry, result in zip(entries, results, strict=True):
                    name, arguments = cbor2.loads(entry.payload)
                    assert isinstance(result, bytes), result
                    value = command_of(getattr(type(self.state), name)).decode_result(result)
                    done = Done(entry.stamp / 1000, name, arguments, value)
                    history.done.setdefault(entry.index, done)
                return results

        return Recorded(self.make())

    def newest(self, name: str) -> Any:
        """Return the latest result of this command."""
        return next((call.result for call in reversed(self.done.values()) if call.name == name), 0)


def histories(make: Callable[[], Any], draw: Callable[[History, Random], bytes], seeds=3):
    """Return the applied commands of several seeds, in log order."""
    for seed in range(seeds):
        history = History(make, {})
        report = run(seed, machine=history.machine, command=partial(draw, history))
        assert not report.violations, report.violations[0]
        yield [history.done[index] for index in sorted(history.done)]


@pytest.mark.long
def test_a_lock_has_one_holder_at_a_time_and_tokens_rise():
    """A lock changes hands only after a release or an expired lease."""

    def draw(history, random):
        (token, _) = history.newest("acquire") or (0, 0)
        lease = draw_seconds(random, 20.0)
        return random.choice(
            (
                encode(Lock.acquire, random.choice("abc"), lease),
                encode(Lock.renew, token, lease),
                encode(Lock.release, token),
            )
        )

    granted = refused = 0
    for history in histories(Lock, draw, seeds=8):
        newest = held = 0
        until = 0.0
        for done in history:
            if done.name != "acquire":
                if done.result:
                    assert done.arguments["token"] == held, "only the holder keeps or releases it"
                    held = held if done.name == "renew" else 0
                    until = done.time + done.arguments.get("lease", 0)
                continue
            token, left = done.result
            if token:
                assert token > newest, "tokens rise"
                assert not held or done.time >= until, "two holders"
                newest = held = token
                until = done.time + done.arguments["lease"]
            else:
                assert held
                assert left == pytest.approx(until - done.time)
            granted, refused = granted + bool(token), refused + (not token)
    assert min(granted, refused) > 20


async def work_alone(client: Client[Any], name: str | None = None) -> None:
    """Hold the lock for a while, and check that no other client does."""
    notes = client.notes
    with suppress(LeaseLost):
        async with hold(client.replica, name=name, ttl=draw_seconds(client.random, 2.0)) as token:
            assert token > notes["token"], "tokens rise"
            assert not notes["inside"], "two holders"
            notes["token"], notes["inside"] = token, 1
            try:
                await trio.sleep(3 * client.random.random())
            finally:
                notes["inside"] = 0


@pytest.mark.long
def test_no_two_clients_hold_a_lock():
    """Mutual exclusion holds despite server faults and expired leases."""
    simulate(Lock, workload=work_alone, seeds=range(6), seconds=8.0)
    simulate(Locks, workload=partial(work_alone, name="pump"), seeds=range(3), seconds=8.0)


@pytest.mark.long
def test_a_queue_gives_each_item_once_and_in_order():
    """Crashes neither duplicate nor reorder items."""

    def draw(history, random):
        if random.random() < 0.5:
            return encode(Queue.take, random.choice((1, 3)))
        return encode(Queue.put, random.randrange(10**9))

    total = 0
    for history in histories(Queue, draw):
        put: list[int] = []
        taken: list[int] = []
        for done in history:
            if done.name == "put":
                put.append(done.arguments["item"])
            else:
                taken += done.result
            assert put[: len(taken)] == taken
        total += len(taken)
    assert total > 30


@pytest.mark.long
def test_the_replicated_dict_matches_a_plain_dict():
    """Its results are those that one in a single process would give."""

    def draw(history, random):
        key, value = random.choice("xy"), random.randrange(3)
        return random.choice(
            (
                encode(Dict.put, key, value),
                encode(Dict.replace, key, random.choice((None, 0, 1, 2)), value),
                encode(Dict.pop, key),
                encode(Dict.update, {"x": value, "z": value}),
            )
        )

    for history in histories(Dict, draw):
        model: dict[str, int] = {}
        for done in history:
            match done.name, done.arguments:
                case "put", {"key": key, "value": value}:
                    model[key] = value
                case "update", {"items": items}:
                    model |= items
                case "pop", {"key": key}:
                    assert model.pop(key, None) == done.result
                case "replace", {"key": key, "old": old, "new": new}:
                    assert (model.get(key) == old) == done.result
                    model |= {key: new} if done.result else {}


@pytest.mark.long
def test_the_replicated_set_reports_prior_membership():
    """`add` and `discard` report whether the item was present."""

    def draw(history, random):
        return encode(random.choice((Set.add, Set.discard)), random.randrange(4))

    for history in histories(Set, draw):
        items: set[int] = set()
        for done in history:
            item = done.arguments["item"]
            assert done.result == ((item in items) == (done.name == "discard"))
            items = items | {item} if done.name == "add" else items - {item}


@pytest.mark.long
def test_a_counter_returns_the_sum():
    """Each result has all additions before it, once."""

    def draw(history, random):
        return encode(Counter.add, random.randrange(-9, 9))

    for history in histories(Counter, draw):
        total = 0
        for done in history:
            total += done.arguments["number"]
            assert total == done.result


@pytest.mark.long
def test_a_value_is_replaced_only_at_its_current_version():
    """Only one of two clients that saw the same version succeeds."""

    def draw(history, random):
        seen = sum(done.result for done in history.done.values())
        return encode(Value.replace, seen - random.randrange(2), "green")

    for history in histories(Value, draw):
        version = 0
        for done in history:
            assert done.result == (done.arguments["version"] == version)
            version += done.result
