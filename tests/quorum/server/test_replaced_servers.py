"""A damaged server's place is taken by a new one, with everything that the others have."""

from __future__ import annotations

import pytest
import trio

from quorum.errors import CorruptJournal
from quorum.health import check
from quorum.lowlevel import JournalStorage, Members


async def test_a_damaged_server_is_replaced_and_nothing_is_lost(real_cluster, tmp_path):
    """The test follows the error's advice, and the cluster then survives another loss."""
    cluster = real_cluster

    def storage(name):
        # A new server lives where the damaged one did; its name is its own.
        place = "ann" if name == "dan" else name
        initial_members = cluster.members if name in cluster.members.voters else None
        return JournalStorage(tmp_path / place, name=name, cluster="c", members=initial_members)

    cluster.make_storage = storage
    with trio.fail_after(20):
        await cluster.start()
        leader = await cluster.leader()
        if leader.name == "ann":
            while not cluster.servers["bob"].statistics().vote_counts:  # noqa: ASYNC110 - no event
                await trio.sleep(0.01)
            await leader.transfer_leadership("bob")
        leader = await cluster.leader(among=("bob", "cem"))
        await leader.propose_many([b"%d" % number for number in range(20)])
        await cluster.agree()
        await cluster.stop("ann")
        segment = min((tmp_path / "ann").glob("journal-*"))
        data = bytearray(segment.read_bytes())
        data[300] ^= 1
        segment.write_bytes(data)
        before = segment.read_bytes()

        with pytest.raises(CorruptJournal, match=r"move everything out of"):
            await storage("ann").load()
        assert before == segment.read_bytes()
        (tmp_path / "ann").rename(tmp_path / "damaged")
        await cluster.start("dan")
        with pytest.raises(ValueError, match="the members are"):
            await leader.replace_member("dan", "ann")
        await leader.replace_member("ann", "dan", "nowhere:1")
        wanted = Members(voters=("bob", "cem", "dan"), addresses=(("dan", "nowhere:1"),))
        while leader.statistics().members != wanted:  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert 21 == await leader.propose(b"new")
        assert 21 == len(await cluster.agree())
        await cluster.stop(leader.name)
        leader = await cluster.leader()
        assert 22 == await leader.propose(b"newer")


async def test_a_new_machine_takes_over_the_name_of_a_lost_one(cluster, autojump_clock):
    """It has an empty disk and another address, and is needed for the next election."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"x")
    name = cluster.followers(leader)[0].name
    await cluster.stop(name)
    del cluster.storages[name]

    await leader.replace_member(name, name, "10.0.0.9:8300")
    await cluster.start(name)
    await trio.sleep(3)
    await cluster.stop(leader.name)

    with trio.fail_after(10):
        successor = await cluster.leader()
    assert ((name, "10.0.0.9:8300"),) == successor.statistics().members.addresses
    assert [b"x"] == await cluster.agree()


async def test_a_new_disk_is_ready_only_when_another_server_may_stop(cluster, autojump_clock):
    """It has the state before its vote counts, and a rollout stops the leader at once."""
    cluster.network.delay = 0.02
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose(b"x")
    await trio.sleep(3)
    name = cluster.followers(leader)[0].name
    await cluster.stop(name)
    del cluster.storages[name]
    await cluster.start(name)
    while not check(now := cluster.servers[name].statistics()).ready:  # noqa: ASYNC110 - as a probe does
        await trio.sleep(0.001)

    assert (name, now.server_id) in now.members.server_ids
    assert now.members_index <= now.commit
    await cluster.stop(leader.name)
    with trio.fail_after(10):
        await (await cluster.leader()).propose(b"y")
