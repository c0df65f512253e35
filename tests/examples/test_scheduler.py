"""`examples/scheduler` evicts the dead workers, and only those."""

from __future__ import annotations

from functools import partial

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

import quorum
from examples.scheduler.registry import Scheduler, Worker
from rumor import Health
from tests.examples.scheduler_world import JOBS, SERVERS, WORKERS, NextRelease, World, simulate

FAULTS = st.sampled_from(
    [
        "crash",
        "start",
        "restart",
        "terminate",
        "upgrade",
        "isolate",
        "cut_raft",
        "cut_gossip",
        "heal",
    ]
)
VICTIMS = st.just(SERVERS) | st.lists(
    st.sampled_from(["leader", *WORKERS, *SERVERS]), min_size=1, max_size=4, unique=True
)
SECONDS = st.sampled_from([1, 0, 3, 8, 20, 40])
HISTORIES = st.lists(st.tuples(FAULTS, VICTIMS, SECONDS), min_size=3, max_size=8)


def check_histories(count, first_seed):
    @seed(first_seed)
    @settings(max_examples=count)
    @given(HISTORIES, st.integers(0, 1000))
    def check(steps, gossip_seed):
        async def history(world: World):
            for fault, victims, seconds in steps:
                names = [
                    (world.leader or "s1") if victim == "leader" else victim for victim in victims
                ]
                await (world.heal() if fault == "heal" else getattr(world, fault)(*names))
                await world.wait(seconds)

        simulate(history, seed=gossip_seed)

    check()


def test_a_few_histories_keep_the_invariants(run_seed):
    check_histories(3, run_seed)


@pytest.mark.long
@pytest.mark.parametrize("batch", range(10))
def test_500_histories_keep_the_invariants(run_seed, batch):
    check_histories(50, 10 * run_seed + batch)


def evicted(world: World) -> list[str]:
    return sorted(worker.name for worker in world.evicted)


def test_a_crashed_or_restarted_worker_is_evicted_at_once():
    """This holds even in a new leader's grace period."""

    async def history(world: World):
        await world.crash(world.leader)
        await world.wait(3)
        await world.crash("w1")
        await world.restart("w3")
        await world.wait(2)
        assert ["w1", "w3"] == evicted(world)

    simulate(history)


def test_an_outage_of_all_servers_evicts_only_the_workers_that_died():
    """Meanwhile, one worker dies and another comes back as a new process."""

    async def history(world: World):
        await world.crash(*SERVERS, "w1")
        await world.restart("w2")
        await world.wait(60)
        await world.start(*SERVERS)
        await world.wait(33)
        assert ["w1", "w2"] == evicted(world)

    simulate(history)


def test_restarted_servers_wait_for_gossip_to_find_the_workers():
    """The partition makes sure that Raft wins the race."""

    async def history(world: World):
        await world.isolate(*SERVERS)
        await world.restart(*SERVERS)
        await world.wait(5)
        await world.heal()
        await world.wait(10)
        assert [] == evicted(world)

    simulate(history)


def test_a_new_leader_distrusts_the_failures_that_it_saw_while_cut_off():
    """Each candidate has run for a long time, and takes a live worker for dead."""

    async def history(world: World):
        await world.crash("s1")
        await world.isolate("s2", "w1")
        await world.wait(40)
        await world.cut_raft()  # Raft recovers before gossip
        await world.wait(3)

    simulate(history)


def test_a_former_leader_evicts_nobody():
    """It returns to Raft as a follower, while its gossip is still cut off."""

    async def history(world: World):
        await world.isolate(world.leader)
        await world.wait(3)
        await world.cut_raft()
        await world.wait(35)

    simulate(history)


def test_a_former_leader_leaves_evictions_to_its_successor():
    """It sees most servers, but only its successor still sees the worker."""

    async def history(world: World):
        successor = min(set(SERVERS) - {world.leader})
        await (await world.raft.leader()).transfer_leadership(successor)
        await world.cut_gossip(successor, "w1")
        await world.wait(25)
        assert [] == evicted(world)

    simulate(history)


def test_a_suspected_worker_keeps_its_job():
    async def history(world: World):
        leader = world.agents[str(world.leader)]
        await world.isolate("w1")
        while leader.members["w1"].health is Health.ALIVE:
            await world.wait(1)
        await world.wait(1)
        await world.heal()
        await world.wait(5)
        assert [] == evicted(world)

    simulate(history)


def test_the_least_loaded_worker_gets_the_job():
    async def history(world: World):
        world.loads["w2"] = 0.1
        for job in JOBS:
            await world.do(Scheduler.remove, job)
        await world.wait(2)
        for job in JOBS:
            await world.do(Scheduler.submit, job)
        await world.wait(1)
        assert "w2" == world.jobs[JOBS[0]].name

    simulate(history)


def test_a_worker_that_cannot_reach_raft_gets_no_job():
    """It has another record, and `records("load")` matches every key with that prefix."""

    async def history(world: World):
        await world.cut_raft("w1")
        await world.restart("w1")
        await world.agents["w1"].publish("loaded_model", b"small")
        await world.wait(5)
        assert {"w2", "w3"} == {worker.name for worker in world.jobs.values() if worker}

    simulate(history)


def test_a_worker_that_loses_raft_loses_its_job_and_is_fenced():
    async def history(world: World):
        ((job, token),) = world.running["w1"].items()
        await world.cut_raft("w1")
        await world.wait(20)
        assert [] == evicted(world)
        await world.wait(40)
        await world.do(Scheduler.remove, *world.running["w2"])
        await world.wait(2)
        assert ["w1"] == evicted(world)
        assert token == world.running["w1"][job] < world.running["w2"][job]

    simulate(history)


def test_a_leader_without_gossip_evicts_nobody_and_hands_over():
    """It still sees one worker, and its grace period is over."""

    async def history(world: World):
        await world.wait(30)
        leader = world.leader
        await world.cut_gossip(leader, "w1")
        await world.wait(40)
        assert world.leader not in (leader, None)
        assert [] == evicted(world)

    simulate(history)


def test_a_rollout_that_rejects_the_leaders_calls_stops_no_server():
    async def history(world: World):
        await world.upgrade(*sorted(set(SERVERS) - {world.leader}))
        await world.wait(3)
        await (await world.raft.leader()).transfer_leadership()
        await world.wait(3)
        await world.restart("w1")
        await world.wait(5)
        await world.crash("w2")
        await world.wait(15)
        assert ["w1", "w2"] == evicted(world)
        assert {} == world.running["w1"]
        dial = partial(world.raft_network.dial, "consumer")
        async with quorum.connect(
            [f"{world.leader}:7000"], NextRelease, open_stream=dial
        ) as client:
            with pytest.raises(quorum.NotUpgraded):
                await client.do(NextRelease.assign, "a", Worker("w9", 1), reason="idle")

    simulate(history)


def test_an_error_in_the_leaders_loop_stops_no_server(caplog):
    async def history(world: World):
        world.loads["w1"] = "not a number"
        await world.restart("w1")
        await world.wait(5)
        assert "ValueError" in caplog.text
        world.loads["w1"] = 0.5

    simulate(history)


def test_the_late_commands_of_a_former_leader_assign_nothing_twice():
    busy, idle = Worker("w1", 2), Worker("w2", 1)
    scheduler = Scheduler({"running": busy, "waiting": None})

    scheduler.assign("waiting", busy)
    scheduler.assign("running", idle)
    scheduler.assign("removed", idle)
    scheduler.evict(Worker("w1", 1))

    assert {"running": busy, "waiting": None} == scheduler.assignments()
