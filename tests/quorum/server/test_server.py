"""Tests of quorum._server.server: what an application may expect of a running server."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
import trio
from attrs import evolve
from trio.testing import wait_all_tasks_blocked

from quorum import CommandFailed, Config, Indeterminate, Role, Stopped
from quorum._config import Tuning, tuned
from quorum._core.effects import Announce
from quorum._core.events import Recovered
from quorum._core.messages import AppendEntries
from quorum._core.raft import Raft
from quorum._server.applying.machine_host import MachineHost
from quorum._server.loop import Loop
from quorum.errors import (
    ChangeRefused,
    MachineFailed,
    NotLeader,
    Overloaded,
    ServerRemoved,
    StorageError,
    Superseded,
)
from quorum.lowlevel import Failed, Members, MemoryNetwork, MemoryStorage, open_server
from quorum.net._memory import MemoryLink


async def outcome_of(ask, *arguments):
    """Return a request's result, or its error as a value."""
    try:
        return await ask(*arguments)
    except Exception as error:  # noqa: BLE001 - compared by the caller
        return error


async def in_background(nursery, ask, *arguments):
    """Start a request; the list gets its outcome."""
    outcomes = []

    async def run():
        outcomes.append(await outcome_of(ask, *arguments))

    nursery.start_soon(run)
    await wait_all_tasks_blocked()
    return outcomes


async def test_all_servers_name_the_same_leader(autojump_clock, cluster):
    """This is Election Safety, as callers see it."""
    await cluster.start()
    leader = await cluster.leader()
    assert [leader.name] * 3 == [await server.wait_leader() for server in cluster.servers.values()]
    assert [False] * 2 == [server.is_leader for server in cluster.followers(leader)]
    assert (Role.LEADER, leader.name) == (leader.role, leader.leader)


async def test_every_caller_gets_its_own_result(autojump_clock, cluster):
    """Proposals of one loop iteration are batched; their results must not be mixed up."""
    await cluster.start()
    leader = await cluster.leader()
    results = {}

    async def propose(number):
        results[number] = await leader.propose(b"%d" % number)

    async with trio.open_nursery() as nursery:
        for number in range(300):
            nursery.start_soon(propose, number)
    commands = await cluster.agree()
    assert 300 == len(commands)
    assert {number: commands.index(b"%d" % number) + 1 for number in range(300)} == results


async def test_concurrent_proposals_share_a_replication_round(autojump_clock, cluster):
    """300 callers cost a few rounds, not 300: batching is a consequence of the inbox."""
    await cluster.start()
    leader = await cluster.leader()
    link = cluster.network.link(leader.name)
    sent, send_on = [], link.send

    def send(sends):
        sent.extend(sends)
        send_on(sends)

    link.send = send
    async with trio.open_nursery() as nursery:
        for number in range(300):
            nursery.start_soon(leader.propose, b"%d" % number)
    assert len([send for send in sent if getattr(send.message, "entries", ())]) <= 4


async def test_propose_many_returns_results_in_order(autojump_clock, cluster):
    """The commands stand next to each other in the log."""
    await cluster.start()
    leader = await cluster.leader()
    results = await leader.propose_many([b"a", b"no b", b"c"])
    assert [1, Failed("ValueError: no b"), 2] == results
    assert [] == await leader.propose_many([])


async def test_a_large_batch_is_applied_in_slices(autojump_clock, cluster):
    """More than SLICE_ENTRIES_MAX entries go through the applier's own task, in order."""
    await cluster.start()
    leader = await cluster.leader()
    results = await leader.propose_many([b"x"] * 5000)
    assert list(range(1, 5001)) == results
    assert 5001 == await leader.propose(b"y")


async def test_few_big_entries_are_applied_at_a_time(autojump_clock, cluster):
    """Other tasks run between slices, so a server that catches up keeps answering."""
    runs = []
    await cluster.start()
    leader = await cluster.leader()
    machine = cluster.machines[leader.name]
    apply = machine.apply

    def watched(entries):
        runs.append([len(payload) for payload in entries.payloads])
        return apply(entries)

    machine.apply = watched
    await leader.propose_many([bytes(40_000)] * 40 + [bytes(200_000)])
    await cluster.agree()

    assert [200_000] in runs
    assert all(sum(run) <= 128 * 1024 for run in runs if len(run) > 1)


async def test_a_follower_rejects_a_proposal_with_a_leader_hint(autojump_clock, cluster):
    """Nothing was written, and the caller can retry at the leader."""
    await cluster.start()
    leader = await cluster.leader()
    with pytest.raises(NotLeader) as refusal:
        await cluster.followers(leader)[0].propose(b"x")
    assert leader.name == refusal.value.leader


async def test_a_follower_forwards_proposals_if_configured(autojump_clock, cluster):
    """`Config.forward`: any server will do, and the result is its own machine's."""
    cluster.config = Config(forward=True)
    await cluster.start()
    leader = await cluster.leader()
    follower, other = cluster.followers(leader)

    assert 1 == await follower.propose(b"x")
    assert [2, 3] == await other.propose_many([b"y", b"z"])
    assert [b"x", b"y", b"z"] == await cluster.agree()


async def test_a_forwarded_proposal_is_indeterminate_when_its_server_stops(autojump_clock, cluster):
    """The leader has it, and its answer is on the way."""
    cluster.config, cluster.network.delay = Config(forward=True), 0.01
    await cluster.start()
    leader = await cluster.leader()
    follower = cluster.followers(leader)[0]
    async with trio.open_nursery() as nursery:
        outcome = await in_background(nursery, follower.propose, b"x")
        await trio.sleep(0.015)
        await cluster.stop(follower.name)
    assert [Indeterminate] == [type(error) for error in outcome]
    assert 2 == await leader.propose(b"y")


async def test_a_command_that_fails_raises_its_reason(autojump_clock, cluster):
    """The state machine rejects it on every replica."""
    await cluster.start()
    leader = await cluster.leader()
    with pytest.raises(CommandFailed, match="no way"):
        await leader.propose(b"no way")


async def test_a_command_that_is_too_large_is_the_callers_error(autojump_clock, cluster):
    """The limit is named; nothing was written."""
    cluster.config = evolve(cluster.config, command_bytes_max=10)
    await cluster.start()
    leader = await cluster.leader()
    last = leader.statistics().last_index
    for ask, argument in [(leader.propose, b"x" * 11), (leader.propose_many, [b"x" * 6] * 2)]:
        with pytest.raises(ValueError, match="command_bytes_max"):
            await ask(argument)
    assert last == leader.statistics().last_index


async def test_a_new_leader_takes_over_when_the_old_one_fails(autojump_clock, cluster):
    """Leader Completeness: what was acknowledged is still there."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"before")
    await cluster.stop(leader.name)
    successor = await cluster.leader()
    assert 2 == await successor.propose(b"after")
    assert [b"before", b"after"] == await cluster.agree()


async def test_servers_recover_their_stored_state(autojump_clock, cluster):
    """After a restart of all, the log brings fresh machines up to date."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose_many([b"a", b"b"])
    for name in tuple(cluster.servers):
        await cluster.stop(name)
    await cluster.start()
    leader = await cluster.leader()
    assert 3 == await leader.propose(b"c")
    assert [b"a", b"b", b"c"] == await cluster.agree()


async def test_a_cancelled_proposal_does_not_affect_later_results(autojump_clock, cluster):
    """Its caller is gone; the command may happen, the next results are still right."""
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    with trio.move_on_after(0.1) as scope:
        await leader.propose(b"x")
    assert scope.cancelled_caught
    cluster.network.heal()
    assert 2 == await leader.propose(b"y")
    assert 0 == len(leader._pending)


async def test_a_proposal_cancelled_at_once_affects_no_other(autojump_clock, cluster):
    """The cancellation comes between the call and the next step of the core."""
    await cluster.start()
    leader = await cluster.leader()
    with trio.CancelScope() as scope:
        scope.cancel()
        await leader.propose(b"x")
    assert scope.cancelled_caught
    place = await leader.propose(b"y")
    assert b"y" == (await cluster.agree())[place - 1]


async def test_too_many_waiting_callers_are_refused(autojump_clock, cluster):
    """`pending_max` bounds the memory of a server whose majority is gone."""
    cluster.config = tuned(cluster.config, pending_max=2)
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            await in_background(nursery, leader.propose, b"x")
        with pytest.raises(Overloaded, match="requests wait for an answer here"):
            await leader.propose(b"y")
        with pytest.raises(Overloaded, match="requests wait for an answer here"):
            await leader.read_barrier()
        nursery.cancel_scope.cancel()


async def test_too_many_uncommitted_bytes_are_refused(autojump_clock, cluster):
    """`uncommitted_bytes_max` bounds the log of a leader whose majority is gone."""
    cluster.config = tuned(cluster.config, uncommitted_bytes_max=100, command_bytes_max=100)
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    async with trio.open_nursery() as nursery:
        await in_background(nursery, leader.propose, b"x" * 100)
        with pytest.raises(Overloaded, match="wait for a majority"):
            await leader.propose(b"y")
        nursery.cancel_scope.cancel()


async def test_a_server_that_stops_resolves_all_requests(autojump_clock, cluster):
    """Appended requests raise `Indeterminate`, and later ones raise `Stopped`."""
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    async with trio.open_nursery() as nursery:
        asked = [
            await in_background(nursery, leader.propose, b"x"),
            await in_background(nursery, leader.propose_many, [b"x", b"y"]),
            await in_background(nursery, leader.read_barrier),
            await in_background(nursery, leader.wait_applied, 1000),
            await in_background(nursery, leader.wait_role_change, leader._loop.role_state),
        ]
        await cluster.stop(leader.name)
    assert not leader.is_leader
    assert [Indeterminate, Indeterminate, Stopped, Stopped, Stopped] == [
        type(outcome) for (outcome,) in asked
    ]
    for ask in (leader.read_barrier, leader.wait_leader, leader.wait_role_change):
        assert Stopped is type(await outcome_of(ask))
    assert Stopped is type(await outcome_of(leader.propose, b"z"))
    assert Stopped is type(await outcome_of(leader.wait_applied, 1))


async def test_a_proposal_that_another_leader_overwrote_is_superseded(autojump_clock, cluster):
    """The entry applied at its index has another term: it never happens, and the caller knows."""
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    async with trio.open_nursery() as nursery:
        single = await in_background(nursery, leader.propose, b"lost")
        many = await in_background(nursery, leader.propose_many, [b"lost", b"lost"])
        others = tuple(server.name for server in cluster.followers(leader))
        successor = await cluster.leader(among=others)
        for number in range(5):
            await successor.propose(b"%d" % number)
        cluster.network.heal()
    assert [Superseded, Superseded] == [type(single[0]), type(many[0])]
    assert b"lost" not in await cluster.agree()


async def test_a_replicated_proposal_survives_a_leader_change(autojump_clock, cluster):
    """The same index and term is applied here under another leader: it happened after all."""
    cluster.network.delay = 0.01
    await cluster.start()
    leader = await cluster.leader()
    others = [server.name for server in cluster.followers(leader)]
    for other in others:
        cluster.network.cut(other, leader.name)  # entries arrive, their answers do not
    async with trio.open_nursery() as nursery:
        result = await in_background(nursery, leader.propose, b"kept")
        await cluster.leader(among=tuple(others))
        cluster.network.heal()
    assert [1] == result
    assert not leader.is_leader


async def test_a_proposal_that_a_snapshot_covers_is_indeterminate(autojump_clock, cluster):
    """The entry that would show its outcome is compacted, so the caller must read the state."""
    cluster.config = tuned(cluster.config, snapshot_entries=5, tail_entries=0)
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    async with trio.open_nursery() as nursery:
        outcome = await in_background(nursery, leader.propose, b"lost")
        others = tuple(server.name for server in cluster.followers(leader))
        successor = await cluster.leader(among=others)
        for number in range(20):
            await successor.propose(b"%d" % number)
        cluster.network.heal()
    assert Indeterminate is type(outcome[0])
    assert "snapshot" in str(outcome[0])
    assert 20 == len(await cluster.agree())


async def test_a_long_partitioned_leader_fails_its_proposals_as_indeterminate(
    autojump_clock, cluster
):
    """After `LEADER_LOST_TIMEOUTS` election timeouts its callers get `Indeterminate`."""
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    begun = trio.current_time()
    with pytest.raises(Indeterminate, match=r"the leader was lost, .*ann, cem do not answer"):
        await leader.propose(b"x")
    assert 5.0 < trio.current_time() - begun < 8.0


async def test_a_read_barrier_shows_what_was_acknowledged_before(autojump_clock, cluster):
    """Reads at any server are linearizable after it, and cost no entry."""
    cluster.network.delay = 0.005
    await cluster.start()
    leader = await cluster.leader()
    for number in range(5):
        await leader.propose(b"%d" % number)
        for server in cluster.servers.values():
            index = await server.read_barrier()
            assert number + 1 == len(cluster.machines[server.name].commands)
            assert server.applied_index >= index


async def test_a_read_under_a_lease_costs_no_message(autojump_clock, cluster):
    """Time is proof enough of leadership, if the settings say so."""
    cluster.config = evolve(cluster.config, read_lease=0.1)
    await cluster.start()
    leader = await cluster.leader()
    await trio.sleep(1)
    await leader.read_barrier(lease=True)
    cluster.network.isolate(leader.name)
    assert leader.applied_index == await leader.read_barrier(lease=True)
    with pytest.raises(NotLeader):
        await leader.read_barrier()
    with pytest.raises(ValueError, match="max_age"):
        await leader.read_barrier(max_age=-1.0)


async def test_a_read_of_bounded_staleness_needs_no_message(autojump_clock, cluster):
    """A recent confirmed read serves the next one without a message."""
    await cluster.start()
    leader = await cluster.leader()
    follower = cluster.followers(leader)[0]
    index = await follower.read_barrier()
    cluster.network.isolate(follower.name)
    await trio.sleep(1)
    begun = trio.current_time()
    assert index == await follower.read_barrier(max_age=2.0)
    assert begun == trio.current_time()
    with pytest.raises(NotLeader):
        await follower.read_barrier(max_age=0.5)


async def test_a_deposed_leader_answers_no_read(autojump_clock, cluster):
    """It is refused, or waits; it does not show an old state."""
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    outcome = await outcome_of(leader.read_barrier)
    assert NotLeader is type(outcome)


async def test_wait_applied_returns_when_the_index_is_applied(autojump_clock, cluster):
    """At-least-index reads: a follower shows what its caller has written elsewhere."""
    cluster.network.delay = 0.005
    await cluster.start()
    leader = await cluster.leader()
    follower = cluster.followers(leader)[0]
    await leader.propose(b"x")
    await follower.wait_applied(leader.applied_index)
    assert [b"x"] == cluster.machines[follower.name].commands
    await follower.wait_applied(leader.applied_index)


async def test_a_cancelled_wait_for_an_index_leaves_nothing_behind(autojump_clock, cluster):
    """Repeated cancellations leak nothing, and the other callers keep waiting."""
    await cluster.start()
    leader = await cluster.leader()
    async with trio.open_nursery() as nursery:
        waited = await in_background(nursery, leader.wait_applied, leader.applied_index + 2)
        for _ in range(10):
            with trio.move_on_after(0.01):
                await leader.wait_applied(1000)
        assert 1 == len(leader._loop.applier._index_waiters)
        await leader.propose_many([b"x", b"y"])
    assert [None] == waited


async def test_a_wait_for_an_index_may_be_cancelled_as_it_is_applied(
    autojump_clock, cluster, monkeypatch
):
    """A deadline that ends in this very moment is a cancellation like any other."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"x")
    scope = trio.CancelScope()
    machine = cluster.machines[leader.name]
    monkeypatch.setattr(machine, "command", lambda _: scope.cancel())

    async def wait() -> None:
        with scope:
            await leader.wait_applied(leader.applied_index + 1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        await leader.propose(b"y")
    assert scope.cancelled_caught


async def test_role_changes_are_seen_in_order_and_the_last_is_not_missed(autojump_clock, cluster):
    """A watcher sees this server become leader, then lose it."""
    await cluster.start()
    leader = await cluster.leader()
    seen = await leader.wait_role_change()
    assert (Role.LEADER, leader.name) == (seen.role, seen.leader)
    cluster.network.isolate(leader.name)
    seen = await leader.wait_role_change(seen)
    assert Role.FOLLOWER is seen.role


async def test_a_server_can_be_added_and_another_removed(autojump_clock, cluster):
    """The change uses joint consensus, and the new server gets the whole log."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"before")
    await cluster.start("dan", members=Members())
    gone = cluster.followers(leader)[0].name
    names = {*cluster.servers, "dan"} - {gone}
    expected = leader.statistics().members_index
    index = await leader.change_members(Members(voters=tuple(names)), expected=expected)
    assert index == leader.statistics().members_index
    assert Members(voters=tuple(names)) == leader.statistics().members
    await cluster.stop(gone)
    await leader.propose(b"after")
    assert [b"before", b"after"] == await cluster.agree()


async def test_a_leader_can_remove_itself(autojump_clock, cluster):
    """It leads until C_new is committed, tells the caller, and steps down (§6)."""
    await cluster.start()
    leader = await cluster.leader()
    others = tuple(server.name for server in cluster.followers(leader))
    await leader.change_members(Members(voters=others))
    successor = await cluster.leader(among=others)
    assert 1 == await successor.propose(b"x")
    assert not leader.is_leader


async def test_a_membership_change_from_a_stale_configuration_is_refused(autojump_clock, cluster):
    """`expected` is compare and set on the configuration's index."""
    await cluster.start()
    leader = await cluster.leader()
    with pytest.raises(ChangeRefused, match="expected"):
        await leader.change_members(Members(voters=("ann",)), expected=77)


async def test_members_are_added_and_removed_by_name(autojump_clock, cluster):
    """A new server is promoted when it has caught up; invalid requests change nothing."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"before")
    await cluster.start("dan", members=Members())
    await leader.add_member("dan", "nowhere:1")
    wanted = Members(("ann", "bob", "cem", "dan"), addresses=[("dan", "nowhere:1")])
    while leader.statistics().members != wanted:  # noqa: ASYNC110
        await trio.sleep(0.01)
    assert [b"before"] == await cluster.agree()

    gone = cluster.followers(leader)[0].name
    await leader.remove_member(gone)
    assert gone not in leader.statistics().members.everyone
    for refused in (leader.add_member("dan"), leader.remove_member(gone)):
        with pytest.raises(ValueError, match="the members are"):
            await refused


async def test_the_only_voter_is_not_removed(autojump_clock, cluster):
    """A cluster needs one voter, and there is no target for a leadership transfer."""
    cluster.members = Members(voters=("ann",))
    await cluster.start("ann")
    leader = await cluster.leader()
    with pytest.raises(ValueError, match="ann is the only voter"):
        await leader.remove_member("ann")
    await leader.transfer_leadership()
    assert leader.is_leader


async def test_leadership_transfer_picks_the_best_target(autojump_clock, cluster):
    """It has the longest log, and among equals it answered last, so a dead one is not chosen."""
    await cluster.start()
    leader = await cluster.leader()
    dead, alive = (server.name for server in cluster.followers(leader))
    await cluster.stop(dead)
    await trio.sleep(1.0)
    await leader.transfer_leadership()
    assert alive == (await cluster.leader(among=(alive,))).name


async def test_leadership_can_be_transferred(autojump_clock, cluster):
    """The successor leads without waiting for an election timeout."""
    await cluster.start()
    leader = await cluster.leader()
    successor = cluster.followers(leader)[0]
    begun = trio.current_time()
    await leader.transfer_leadership(successor.name)
    await cluster.leader(among=(successor.name,))
    assert trio.current_time() - begun < cluster.config.election_timeout
    with pytest.raises(NotLeader):
        await leader.transfer_leadership(successor.name)


async def test_snapshots_bring_a_lagging_follower_up_to_date(autojump_clock, cluster):
    """A server that missed more than the kept tail gets the state instead of the log."""
    cluster.config = tuned(cluster.config, snapshot_entries=10, tail_entries=2)
    await cluster.start()
    leader = await cluster.leader()
    laggard = cluster.followers(leader)[0].name
    await cluster.stop(laggard)
    for number in range(50):
        await leader.propose(b"%d" % number)
    assert leader.statistics().first_index > 1
    await cluster.start(laggard)
    assert [b"%d" % number for number in range(50)] == await cluster.agree()
    assert cluster.servers[laggard].statistics().snapshot_index > 0
    await cluster.stop(laggard)
    await cluster.start(laggard)
    assert 50 == len(await cluster.agree())


async def test_a_machine_that_breaks_stops_its_server(autojump_clock, machine):
    """Its state can no longer be trusted; callers and the opener get the reason."""

    def apply(entries):
        raise KeyError("broken")

    machine.apply = apply
    outcomes = []
    with pytest.raises(MachineFailed, match="KeyError"):  # noqa: PT012 - the block is the point
        async with open_server(
            "ann",
            machine,
            storage=MemoryStorage(members=Members(voters=("ann",))),
            links=MemoryNetwork().link("ann"),
        ) as server:
            await server.wait_leader()
            outcomes.append(await outcome_of(server.propose, b"x"))
            await trio.sleep_forever()
    assert [Indeterminate] == [type(outcome) for outcome in outcomes]
    assert MachineFailed is type(await outcome_of(server.propose, b"x"))


async def test_a_failed_server_stops_leading_while_its_block_cleans_up(
    autojump_clock, cluster, machine
):
    """The other servers elect a new leader, however long the cleanup takes."""
    cluster.config = Config(priority=0.1)
    machine.apply = lambda entries: []
    storage, links = MemoryStorage(members=cluster.members), cluster.network.link("ann")
    successor = None
    with pytest.raises(MachineFailed):  # noqa: PT012 - the block is the point
        async with open_server("ann", machine, storage=storage, links=links) as ann:
            await cluster.start("bob", "cem")
            assert "ann" == await ann.wait_leader()
            await outcome_of(ann.propose_many, [b"x"] * 2000)
            assert not ann.is_leader
            with trio.move_on_after(30, shield=True):
                successor = await cluster.leader()
    assert successor is not None


@pytest.mark.parametrize("results", [[], None])
async def test_a_machine_with_too_few_results_stops_its_server(autojump_clock, machine, results):
    """Results could no longer be given to the right callers."""
    machine.apply = lambda entries: results
    with pytest.raises(MachineFailed, match=" results for 1 commands"):  # noqa: PT012 - the block is the point
        async with open_server(
            "ann",
            machine,
            storage=MemoryStorage(members=Members(voters=("ann",))),
            links=MemoryNetwork().link("ann"),
        ) as server:
            await server.wait_leader()
            await server.propose(b"x")


async def test_a_machine_that_cannot_load_a_snapshot_stops_its_server(autojump_clock, machine):
    """Its state would not be the cluster's."""
    storage = MemoryStorage(members=Members(voters=("ann",)))
    config = Config(tuning=Tuning(snapshot_entries=2))

    async def run(machine):
        links = MemoryNetwork().link("ann")
        async with open_server(
            "ann", machine, storage=storage, links=links, config=config
        ) as server:
            await server.wait_leader()
            for _ in range(5):
                await server.propose(b"x")
            await trio.sleep(1)

    def fail(*_):
        raise KeyError("broken")

    await run(type(machine)())
    machine.restore = fail
    with pytest.raises(MachineFailed, match="restoring"):
        await run(machine)


async def test_a_link_that_fails_stops_its_server(autojump_clock, machine):
    """Whatever it raises comes out of `open_server`; callers learn that the server is gone."""

    class Cut(Exception):
        pass

    class Short(MemoryLink):
        async def run(self, receiver, *, task_status=trio.TASK_STATUS_IGNORED):
            task_status.started()
            await trio.sleep(1)
            raise Cut

    link = Short(MemoryNetwork(), "ann")
    with pytest.raises(Cut):
        async with open_server("ann", machine, storage=MemoryStorage(), links=link) as server:
            await trio.sleep_forever()
    with pytest.raises(Stopped, match="Cut"):
        await server.propose(b"x")


async def test_a_snapshot_that_does_not_arrive_is_sent_again(autojump_clock, cluster, caplog):
    """The leader learns of each failure, and retries until the transfer succeeds."""
    cluster.config = tuned(cluster.config, snapshot_entries=5, tail_entries=0)
    await cluster.start()
    leader = await cluster.leader()
    laggard = cluster.followers(leader)[0].name
    await cluster.stop(laggard)
    await leader.propose_many([b"x"] * 20)
    link = cluster.network.link(leader.name)
    send_snapshot, attempts = link.send_snapshot, []

    async def fail_once(to, message, snapshot):
        attempts.append(to)
        if len(attempts) == 1:
            raise ConnectionError("cut")
        await send_snapshot(to, message, snapshot)

    link.send_snapshot = fail_once
    await cluster.start(laggard)
    assert 20 == len(await cluster.agree())
    assert [laggard, laggard] == attempts
    assert "will be tried again: cut" in caplog.text


@pytest.mark.parametrize("at_once", [True, False])
async def test_a_storage_that_fails_stops_its_server(autojump_clock, machine, at_once):
    """Nothing is acknowledged after a failed write, and the block is cancelled with the reason."""

    class Failing(MemoryStorage):
        broken = False

        def persist_nowait(self, order):
            self.check()
            return at_once and super().persist_nowait(order)

        async def persist(self, batch):
            self.check()
            await super().persist(batch)

        def check(self):
            if self.broken:
                raise StorageError("the disk is gone")

    storage = Failing(members=Members(voters=("ann",)))
    outcomes = []
    with pytest.raises(StorageError, match="the disk is gone"):  # noqa: PT012 - the block is the point
        async with open_server(
            "ann", machine, storage=storage, links=MemoryNetwork().link("ann")
        ) as server:
            await server.wait_applied(1)
            storage.broken = True
            outcomes.append(await outcome_of(server.propose, b"x"))
            await trio.sleep_forever()
    assert [Indeterminate] == [type(outcome) for outcome in outcomes]


async def test_a_failure_is_not_lost_when_the_caller_is_cancelled_meanwhile(
    autojump_clock, machine
):
    """If the caller is cancelled just as the disk fails, it still gets the storage error."""

    class Failing(MemoryStorage):
        scope = trio.CancelScope()
        broken = False

        def persist_nowait(self, order):
            if self.broken:
                self.scope.cancel()
                raise StorageError("the disk is gone")
            return super().persist_nowait(order)

    storage = Failing(members=Members(voters=("ann",)))
    with pytest.raises(StorageError, match="the disk is gone"), storage.scope:  # noqa: PT012 - the block is the point
        async with open_server(
            "ann", machine, storage=storage, links=MemoryNetwork().link("ann")
        ) as server:
            await server.wait_applied(1)
            storage.broken = True
            await outcome_of(server.propose, b"x")
            await trio.sleep_forever()


async def test_callers_of_a_server_that_was_removed_get_an_answer(autojump_clock, cluster):
    """Its log will not grow any more: neither its writes nor its reads may wait for that."""
    cluster.config = evolve(cluster.config, forward=True)
    await cluster.start()
    leader = await cluster.leader()
    removed = cluster.followers(leader)[0]
    others = tuple(name for name in cluster.servers if name != removed.name)
    await leader.propose(b"before")
    deaf = cluster.network.link(removed.name)
    deliver = deaf.deliver

    def without_entries(events):
        deliver([event for event in events if not isinstance(event.message, AppendEntries)])

    deaf.deliver = without_entries
    async with trio.open_nursery() as nursery:
        write = await in_background(nursery, removed.propose, b"x")
        read = await in_background(nursery, removed.read_barrier)
        await leader.change_members(Members(voters=others))
        deaf.deliver = deliver
    assert [Indeterminate] == [type(outcome) for outcome in write]
    assert [NotLeader] == [type(outcome) for outcome in read]
    assert 3 == await leader.propose(b"after")


async def test_waiters_see_a_reelected_leader_as_a_new_leader(autojump_clock, machine):
    """In its new term it may lack what a follower forwarded in the old one."""
    core = Raft("ann", Recovered(), Config(), now=0.0, random=Random(1))
    links, storage = MemoryNetwork().link("ann"), MemoryStorage()
    loop = Loop(core, MachineHost(machine), storage=storage, links=links, config=Config())
    for term, doubtful in ((3, False), (3, False), (5, True)):
        loop._on_role_change(Announce(Role.FOLLOWER, term, "bob"))
        assert doubtful == (loop.pending.deadline < inf)
        if not doubtful:
            loop.pending.propose(b"x")
            (event,) = loop.pending.gather()
            loop.pending.admit(event.tag, 10 + event.tag, term)


async def test_writes_are_batched_during_a_slow_disk_write(autojump_clock, cluster):
    """Group commit: what comes in during a write is written together."""
    batches = []

    class Slow(MemoryStorage):
        def persist_nowait(self, order):
            return False

        async def persist(self, batch):
            await trio.sleep(0.01)
            batches.append(len(batch))
            await super().persist(batch)

    cluster.make_storage = lambda name: Slow(members=cluster.members)
    await cluster.start()
    leader = await cluster.leader()
    batches.clear()

    async def propose():
        for _ in range(10):
            await leader.propose(b"x")
            await trio.sleep(0.001)

    async with trio.open_nursery() as proposers:
        for number in range(20):
            await trio.sleep(0.0007 * number)
            proposers.start_soon(propose)
    assert max(batches) > 1
    assert 200 == len(await cluster.agree())


async def test_an_error_in_the_with_block_propagates_unwrapped(autojump_clock, machine):
    """The error is not wrapped in the exception groups of internal nurseries."""
    with pytest.raises(LookupError, match="mine"):
        async with open_server(
            "ann", machine, storage=MemoryStorage(), links=MemoryNetwork().link("ann")
        ):
            raise LookupError("mine")


async def test_a_server_without_a_configuration_waits_to_be_added(autojump_clock, cluster):
    """It never campaigns."""
    await cluster.start("dan", members=Members())
    await trio.sleep(60)
    assert (Role.FOLLOWER, 0) == (cluster.servers["dan"].role, cluster.servers["dan"].term)


async def test_members_are_changed_through_any_server(autojump_clock, cluster):
    """A follower forwards the request; it can also remove itself."""
    await cluster.start()
    leader = await cluster.leader()
    first, second = cluster.followers(leader)
    await cluster.start("dan", members=Members())
    await first.add_member("dan")
    while "dan" not in first.statistics().members.voters:  # noqa: ASYNC110
        await trio.sleep(0.1)
    with pytest.raises(ValueError, match="the address of eva: 'nowhere'"):
        await first.add_member("eva", "nowhere")

    await second.remove_member(second.name)
    with pytest.raises(ServerRemoved, match="this server was removed from the cluster"):
        await second.propose(b"x")
    assert 1 == await leader.propose(b"x")
    assert second.name not in leader.statistics().members.everyone


async def test_a_server_without_a_leader_names_the_voters_that_do_not_answer(
    autojump_clock, cluster, caplog
):
    """The names appear once in its log, and in its errors."""
    await cluster.start("ann")
    await trio.sleep(30)
    assert 1 == caplog.text.count("Voters: ann, bob, cem; without an answer: bob, cem")
    with pytest.raises(NotLeader, match="no leader is known, and there is no answer from bob, cem"):
        await cluster.servers["ann"].propose(b"x")


async def test_requests_at_an_isolated_leader_end_even_if_it_does_not_step_down(
    autojump_clock, cluster
):
    """With `check_quorum` off it leads on without a majority."""
    cluster.config = tuned(cluster.config, check_quorum=False)
    await cluster.start()
    leader = await cluster.leader()
    cluster.network.isolate(leader.name)
    with trio.fail_after(30):
        with pytest.raises(Indeterminate):
            await leader.propose(b"x")
        for request in (leader.read_barrier(), leader.propose(b"x")):
            with pytest.raises(NotLeader):
                await request
    assert leader.is_leader


async def test_cancelling_a_wait_does_not_scan_all_waiters(autojump_clock, cluster):
    """The polls of thousands of watches end together; that blocked the server for seconds."""
    await cluster.start()
    leader, comparisons = await cluster.leader(), []

    class Counted(int):
        __hash__ = int.__hash__

        def __eq__(self, other):
            comparisons.append(other)
            return int(self) == int(other)

    with trio.move_on_after(0.01):
        async with trio.open_nursery() as nursery:
            for _ in range(300):
                nursery.start_soon(leader.wait_applied, Counted(1000))
    assert len(comparisons) < 300 * 30
