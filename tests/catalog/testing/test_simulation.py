"""`catalog.testing` passes a correct registry, and finds the usual faults of others."""

from __future__ import annotations

from contextlib import suppress
from itertools import count

import pytest
import trio
from attrs import Factory, define, frozen

import quorum
from catalog import BaseRegistry, Holder, KeptTable, Unavailable
from catalog.errors import RowLost
from catalog.testing import SimulationFailed, open_cluster, simulate

OUTSIDE = count()


@define
class Counter(BaseRegistry):
    value: int = 0

    @quorum.command
    def increment(self) -> int:
        self.value += 1
        return self.value

    @quorum.command
    def use_outside_state(self) -> None:
        self.value = next(OUTSIDE)

    @quorum.command
    def divide(self) -> float:
        return 1 / 0

    def total(self) -> int:
        return self.value

    def share(self) -> float:
        return 1 / self.value


@pytest.mark.long
def test_a_seed_determines_its_run():
    """The run has faults, and every read sees the increment before it."""

    def run():
        seen = []

        async def work(node):
            after = await node.do(Counter.increment)
            assert await node.read(Counter.total) >= after
            seen.append((node.name, after, trio.current_time()))

        return simulate(Counter, workload=work, seeds=[1], seconds=15), seen

    counts, seen = run()

    assert (counts, seen) == run()
    assert min(counts["completed"], counts["crashes"], counts["partitions"]) > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "text"),
    [(Counter.use_outside_state, "different states"), (Counter.divide, "ZeroDivisionError")],
)
def test_a_faulty_command_fails_the_run(command, text):
    """The error says what happened, and how to repeat it."""
    with pytest.raises(SimulationFailed, match=f"(?s)seed 4: .*{text}.*SIMULATE_SEED=4"):
        simulate(Counter, workload=lambda node: node.do(command), seeds=[4], seconds=1)


def test_a_faulty_query_fails_the_run_with_its_own_error():
    """The client gets the class of the error."""

    async def work(node):
        if node.raft is None:
            await node.read(Counter.share)

    with pytest.raises(SimulationFailed, match="ZeroDivisionError"):
        simulate(Counter, workload=work, seeds=[4], seconds=1, servers=1, clients=1)


def test_a_negative_number_of_clients_is_refused():
    """None at all are allowed, because the servers run the workload too."""
    with pytest.raises(ValueError, match="clients is -1"):
        simulate(Counter, workload=lambda node: node.do(Counter.increment), clients=-1)


def test_a_workload_without_a_successful_command_fails():
    async def work(node):
        await node.read(Counter.total)
        with suppress(ZeroDivisionError):
            await node.do(Counter.divide)

    with pytest.raises(SimulationFailed, match="none of the registry's own commands succeeded"):
        simulate(Counter, workload=work, seeds=[0], seconds=1, servers=1, clients=0)


def test_the_outcome_is_checked():
    """Its assertion fails the run."""

    async def outcome(leader):
        assert await leader.read(Counter.total) == 0, "counted"

    def work(node):
        return node.do(Counter.increment)

    with pytest.raises(SimulationFailed, match="counted"):
        simulate(Counter, workload=work, outcome=outcome, seconds=1, servers=1, clients=0)


@pytest.mark.long
async def test_a_test_can_choose_the_faults(autojump_clock):
    """A partition stops a client, and a server that crashed catches up by a snapshot."""
    async with open_cluster(Counter) as cluster:
        client, first = cluster.nodes["c1"], (await cluster.leader()).name
        cluster.partition("c1")
        with pytest.raises(Unavailable):
            await client.read(Counter.total)
        cluster.heal()
        await cluster.crash(first)
        leader = await cluster.leader()
        for _ in range(100):
            await leader.do(Counter.increment)

        node = await cluster.start(first)
        await cluster.settle()

        assert node.raft.statistics().snapshot_index > 40
        assert await node.read_stale(Counter.total) == 100


@frozen
class Host:
    name: str


@define
class Lobby(BaseRegistry):
    hosts: KeptTable[Host] = Factory(KeptTable)

    @quorum.command
    def offer(self, host: Host, holder: Holder) -> None:
        self.hosts.hold(host.name, host, holder, ttl=5)


@pytest.mark.long
def test_a_lost_row_ends_only_one_round_of_a_workload():
    losses = []

    async def work(agent):
        try:
            async with agent.keep(Lobby.offer, Host(f"h{agent.random.random()}"), exclusive=True):
                await trio.sleep(10)
        except RowLost as error:
            losses.append(error)
            raise

    for seed in range(10):
        simulate(Lobby, workload=work, seeds=[seed])
        if losses:
            break
    assert losses
