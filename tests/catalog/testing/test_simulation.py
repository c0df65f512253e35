"""`catalog.testing` passes a correct feature, and finds the usual faults of others."""

from __future__ import annotations

from itertools import count

import pytest
import trio
from attrs import frozen

from catalog import (
    Command,
    Feature,
    Query,
    Store,
    Table,
    Unavailable,
)
from catalog.testing import SimulationFailed, open_cluster, simulate


@frozen
class Total:
    value: int = 0


TOTAL = Table("total", Total, "")
OUTSIDE = count()


@frozen
class Increment(Command[int]):
    def apply(self, db: Store) -> int:
        return db[TOTAL].put(Total((db[TOTAL].get() or Total()).value + 1)).value


@frozen
class UseOutsideState(Command[None]):
    def apply(self, db: Store) -> None:
        db[TOTAL].put(Total(next(OUTSIDE)))


@frozen
class Divide(Command[float]):
    by: int

    def apply(self, _db: Store) -> float:
        return 1 / self.by


@frozen
class GetTotal(Query[int]):
    def run(self, db: Store) -> int:
        return (db[TOTAL].get() or Total()).value


COUNTER = Feature("counter", [TOTAL], [Increment, UseOutsideState, Divide], [GetTotal])


@pytest.mark.long
def test_a_seed_determines_its_run():
    """The run has faults, and every read sees the increment before it."""

    def run():
        seen = []

        async def work(node):
            after = await node.do(Increment())
            assert await node.read(GetTotal()) >= after
            seen.append((node.name, after, trio.current_time()))

        return simulate(COUNTER, workload=work, seeds=[1], seconds=15), seen

    counts, seen = run()

    assert (counts, seen) == run()
    assert min(counts["completed"], counts["crashes"], counts["partitions"]) > 0


@pytest.mark.parametrize(
    ("command", "text"),
    [(UseOutsideState(), "different states after entry"), (Divide(0), "ZeroDivisionError")],
)
def test_a_faulty_command_fails_the_run(command, text):
    """The error says what happened, and how to repeat it."""
    with pytest.raises(SimulationFailed, match=f"(?s)seed 4: .*{text}.*SIMULATE_SEED=4"):
        simulate(COUNTER, workload=lambda node: node.do(command), seeds=[4], seconds=1)


def test_a_faulty_query_fails_the_run_with_its_own_error(monkeypatch):
    """The client only learns that the server has failed to answer."""
    monkeypatch.setattr(GetTotal, "run", lambda _self, _db: 1 / 0)

    async def work(node):
        if not node.config.server:
            await node.read(GetTotal())

    with pytest.raises(SimulationFailed, match="GetTotal failed: ZeroDivisionError"):
        simulate(COUNTER, workload=work, seeds=[4], seconds=1, servers=1, clients=1)


def test_a_negative_number_of_clients_is_refused():
    """None at all are allowed, because the servers run the workload too."""
    with pytest.raises(ValueError, match="clients is -1"):
        simulate(COUNTER, workload=lambda node: node.do(Increment()), clients=-1)


def test_the_outcome_is_checked():
    """Its assertion fails the run."""

    async def outcome(leader):
        assert await leader.read(GetTotal()) == 0, "counted"

    def work(node):
        return node.do(Increment())

    with pytest.raises(SimulationFailed, match="counted"):
        simulate(COUNTER, workload=work, outcome=outcome, seconds=1, servers=1, clients=0)


@pytest.mark.long
async def test_a_test_can_choose_the_faults(autojump_clock):
    """A partition stops a client, and a server that crashed catches up by a snapshot."""
    async with open_cluster(COUNTER) as cluster:
        client, first = cluster.nodes["c1"], (await cluster.leader()).name
        cluster.partition("c1")
        with pytest.raises(Unavailable):
            await client.read(GetTotal())
        cluster.heal()
        await cluster.crash(first)
        leader = await cluster.leader()
        for _ in range(100):
            await leader.do(Increment())

        node = await cluster.start(first)
        await cluster.settle()

        assert node.server.db.restored
        assert node.server.db[TOTAL].get() == Total(100)
