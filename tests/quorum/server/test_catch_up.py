"""A lagging follower gets the entries or the snapshot, whichever is smaller."""

from __future__ import annotations

import pytest
import trio

from quorum import Config
from quorum._server.applying import applier, snapshot_schedule
from quorum.testing import open_cluster
from tests.quorum.disk_cluster import FileJournal, start_cluster, until
from tests.quorum.server.test_snapshot_schedule import Slow


async def miss(cluster, commands):
    """Stop a follower during these commands and a snapshot, and return its name."""
    leader = await cluster.leader()
    name = cluster.followers(leader)[0].name
    await cluster.stop(name)
    await trio.sleep(1.2 * cluster.config.election_timeout)
    for command in commands:
        await leader.propose(command)
    for server in cluster.servers.values():
        await server.take_snapshot()
    return name


async def snapshots_to_catch_up(cluster, name):
    goal = (await cluster.leader()).applied_index
    await cluster.start(name)
    await until(lambda: cluster.servers[name].applied_index >= goal)
    return cluster.servers[name].counters().snapshots_received


def padded(size):
    """Return a command of this size, which takes 0.1 s."""
    return b"0.1".ljust(size)


@pytest.mark.parametrize(
    ("command_bytes", "state_bytes", "tail_entries", "snapshots"),
    [
        (10, 1, 10_000, 0),
        (10, 1_000_000, 10_000, 0),
        (10, 1_000_000, 20, 1),
        (30_000, 1_000_000, 10_000, 0),
        (35_000, 1_000_000, 10_000, 1),
    ],
)
async def test_catch_up_uses_the_smaller_of_log_and_snapshot(
    autojump_clock, monkeypatch, command_bytes, state_bytes, tail_entries, snapshots
):
    """The link may be slow, so only `tail_entries` limits the replay of small, slow commands."""
    monkeypatch.setattr(Slow, "snapshot", lambda _: bytes(state_bytes))
    async with open_cluster(Slow, config=Config(tail_entries=tail_entries)) as cluster:
        name = await miss(cluster, [padded(command_bytes)] * 30)

        assert snapshots == await snapshots_to_catch_up(cluster, name)


async def test_a_restarted_leader_sends_an_empty_server_no_long_history(autojump_clock):
    """A restart does not bring back the entries that were dropped."""
    async with open_cluster(Slow) as cluster:
        name = await miss(cluster, [padded(10_000)] * 30)
        await trio.sleep(1)
        for other in list(cluster.servers):
            await cluster.stop(other)
            await cluster.start(other)
        del cluster.storages[name]

        assert 1 == await snapshots_to_catch_up(cluster, name)


async def test_a_follower_catches_up_under_constant_load(autojump_clock, monkeypatch):
    """The leader takes several snapshots while it sends one."""
    monkeypatch.setattr(snapshot_schedule, "ENTRY_SECONDS", 0.1)
    async with open_cluster(Slow) as cluster:
        name, leader = await miss(cluster, [b"0" * 10_000] * 30), await cluster.leader()
        send = cluster.links[leader.name].send_snapshot

        async def send_slowly(*arguments):
            await trio.sleep(3)
            await send(*arguments)

        monkeypatch.setattr(cluster.links[leader.name], "send_snapshot", send_slowly)
        await cluster.start(name)
        for _ in range(160):
            await leader.propose(b"0" * 10_000)
            await trio.sleep(0.05)

        assert leader.applied_index == cluster.servers[name].applied_index
        assert 1 == cluster.servers[name].counters().snapshots_received


@pytest.mark.long
@pytest.mark.parametrize(("size", "snapshots"), [(0, 1), (1 << 20, 0)])
async def test_on_disk_state_counts_towards_the_cost_of_a_snapshot(
    nursery, tmp_path, monkeypatch, size, snapshots
):
    """Its checkpoint is always cheap, but a follower would receive all its data."""
    monkeypatch.setattr(FileJournal, "command", lambda *_: None)  # the state does not grow
    config = Config(campaign_at_start=True)
    cluster = await start_cluster(nursery, tmp_path, FileJournal, config=config)
    for machine in cluster.machines.values():
        machine.path.with_name("pages").write_bytes(bytes(size))
    name = await miss(cluster, [bytes(100_000)] * 5)

    assert snapshots == await snapshots_to_catch_up(cluster, name)


async def test_slow_commands_do_not_flood_the_log(autojump_clock, monkeypatch, caplog):
    """The two running servers warn once each, and the one that catches up does not."""
    monkeypatch.setattr(applier, "SLOW_SECONDS", 0.01)
    monkeypatch.setattr(applier, "perf_counter", trio.current_time)
    async with open_cluster(Slow) as cluster:
        assert 0 == await snapshots_to_catch_up(cluster, await miss(cluster, [b"0.02"] * 5))

    assert 2 == caplog.text.count("do slow work")
