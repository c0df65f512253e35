"""Watches of a query, with a registry whose answers the test prescribes."""

from __future__ import annotations

from random import Random

import pytest
import trio

from catalog import Consistency, NoLeader, PermissionDenied, Registry
from catalog.store.query import QueryRequest, Reply


class Scripted(Registry):
    """Gives the prescribed answers one after the other, and then waits for ever."""

    def __init__(self, *answers: Reply[str] | Exception) -> None:
        self.random = Random(1)
        self.answers = list(answers)
        self.asked: list[tuple[int | None, Consistency]] = []

    async def ask(self, request):
        self.asked.append((request.after, request.consistency))
        await trio.sleep(1)
        if not self.answers:
            await trio.sleep_forever()
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer


async def results(registry: Registry) -> list[str]:
    """Return what a watch yields in a minute."""
    found = []
    with trio.move_on_after(60):
        async for value in registry.watch(QueryRequest()):
            found.append(value)  # noqa: PERF401 - the loop is cancelled
    return found


async def test_a_watch_yields_each_different_result(autojump_clock):
    """The first read is linearizable; each later one waits above the last index."""
    registry = Scripted(Reply("a", 3), Reply("a", 3), Reply("a", 5), Reply("b", 6))

    assert ["a", "b"] == await results(registry)
    assert (None, Consistency.DEFAULT) == registry.asked[0]
    assert [3, 3, 5, 6] == [after for after, _ in registry.asked[1:]]


async def test_a_watch_outlasts_an_outage(autojump_clock, nursery):
    """It continues from its last index."""
    registry = Scripted(NoLeader("none"), Reply("a", 3), NoLeader("none"), Reply("b", 4))

    registry.nursery = nursery
    assert ["a", "b"] == await results(registry)


async def test_a_watch_raises_an_error_that_waiting_does_not_cure(autojump_clock):
    """A token that was deleted does not come back."""
    with pytest.raises(PermissionDenied):
        await results(Scripted(Reply("a", 3), PermissionDenied("no")))


async def test_a_watch_does_not_go_back_to_the_state_of_a_replica_that_is_behind(autojump_clock):
    """The leader decides; after a rebuild of the cluster its lower index counts."""
    behind = Scripted(Reply("new", 9), Reply("old", 2), Reply("new", 9))
    rebuilt = Scripted(Reply("new", 9), Reply("empty", 2), Reply("empty", 2))

    assert ["new"] == await results(behind)
    assert ["new", "empty"] == await results(rebuilt)
    assert [(None, Consistency.DEFAULT), (2, Consistency.STALE)] == rebuilt.asked[2:]


async def test_a_cancelled_step_misses_nothing(autojump_clock):
    """The iterator can be used again after a timeout."""
    watch = Scripted(Reply("a", 3), Reply("b", 4)).watch(QueryRequest())
    assert "a" == await anext(watch)

    with trio.move_on_after(0.5):
        await anext(watch)

    assert "b" == await anext(watch)


async def test_a_watch_notices_a_result_that_changes_without_its_index(autojump_clock):
    """That happens when the cluster is rebuilt, or when the reader's permissions change."""

    class Rebuilt(Scripted):
        async def ask(self, request):
            await trio.sleep(request.wait_seconds)
            return Reply("old" if request.after is None else "new", 3)

    assert ["old", "new"] == await results(Rebuilt())
