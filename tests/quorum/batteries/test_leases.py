"""Keys with a TTL: alone, in a cluster, and under the simulator's faults."""

from __future__ import annotations

import pytest
import trio
from attrs import frozen

from quorum import Moment
from quorum._machine.state_machine import snapshot_bytes
from quorum.batteries import Change, Changes, ChangesLost, Lease, Leases
from quorum.batteries._leases import HISTORY_MAX
from quorum.lowlevel import Replicated
from quorum.testing import open_cluster, simulate


@frozen
class Owner:
    name: str


def test_compare_and_set_sees_an_expired_key_as_missing():
    """The former owner can then neither renew nor delete it."""
    leases = Leases[str]()
    first = leases.put("lock", "ann", 5.0, 0)
    assert leases.renew("lock", 5.0, first, Moment(time=4.0))
    assert not leases.put("lock", "bob", 5.0, 0, Moment(time=8.9))

    second = leases.put("lock", "bob", None, 0, Moment(time=9.0))

    assert not leases.renew("lock", 5.0, first)
    assert not leases.delete("lock", first)
    assert (leases.get("lock"), leases.next_expiry()) == (Lease("bob", second), None)
    assert [change.kind for change in leases.history] == ["put", "expired", "put"]


@pytest.mark.parametrize("ttl", [0.0, -1.0, float("inf"), float("nan")])
def test_an_invalid_ttl_changes_nothing(ttl):
    """NaN would break the order of the deadlines."""
    leases = Leases[str]()
    with pytest.raises(ValueError, match="must be above 0"):
        leases.put("key", "value", ttl)
    assert leases == Leases()


def test_leased_keys_support_prefix_queries_and_snapshots():
    """A snapshot keeps typed values, deadlines and the history."""
    leases = Leases[Owner]()
    for key in ("a/2", "b", "a/1"):
        leases.put(key, Owner(key), 1.0)
    copy = Replicated(Leases[Owner]())
    copy.restore(snapshot_bytes(Replicated(leases)))

    assert copy.state == leases
    assert list(leases.items("a/")) == ["a/1", "a/2"]
    assert (leases.delete_prefix("a/"), leases.deadlines) == (2, [(1.0, "b")])


@pytest.mark.parametrize("failover", [False, True])
async def test_a_key_expires_in_an_idle_cluster(autojump_clock, failover):
    """A new leader continues the TTL instead of starting it again. The clock is virtual."""
    async with open_cluster(Leases[str]) as cluster:
        leader = await cluster.leader()
        leases = cluster.replicas[cluster.followers(leader)[0].name]
        began = trio.current_time()
        version = await leases.do(Leases.put, "key", "value", 20.0)
        await trio.sleep(18)
        if failover:
            await cluster.stop(leader.name)

        assert await anext(Changes(leases, after=version)) == Change(2, "expired", "key", "value")
        late = trio.current_time() - began - 20
        assert -0.001 <= late < (2 if failover else 0.1)


async def test_a_revision_from_another_cluster_is_refused(autojump_clock):
    """The watcher would silently skip all changes up to that revision."""
    async with open_cluster(Leases[int]) as cluster:
        leases = cluster.replicas[(await cluster.leader()).name]
        await leases.do(Leases.put, "key", 1)
        changes = Changes(leases, after=50)
        for _ in range(2):
            with pytest.raises(ChangesLost, match="50 is from another cluster; this one is at 1"):
                await anext(changes)
        assert not changes.connected


async def test_a_revision_that_a_lagging_server_lacks_is_not_refused(autojump_clock):
    """The watcher waits through the outage, although its read times out."""
    async with open_cluster(Leases[int]) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.leader()
        leases, lagging = cluster.replicas[leader.name], cluster.followers(leader)[0].name
        cluster.network.isolate(lagging)
        after = await leases.do(Leases.put, "seen", 1)
        await leases.do(Leases.put, "new", 2)

        async def heal():
            await trio.sleep(40)
            cluster.network.heal()

        nursery.start_soon(heal)
        assert "new" == (await anext(Changes(cluster.replicas[lagging], after=after))).key


@pytest.mark.long
async def test_only_a_watcher_that_does_not_read_loses_changes(autojump_clock):
    """Changes of other keys do not push a waiting watcher out of the history."""
    async with open_cluster(Leases[int]) as cluster, trio.open_nursery() as nursery:
        leases = cluster.replicas[(await cluster.leader()).name]
        waiting, idle = Changes(leases, "mine", 0), Changes(leases, "mine", 0)

        async def write():
            for key in ["other"] * HISTORY_MAX + ["mine"]:
                await leases.do(Leases.put, key, 1)

        nursery.start_soon(write)
        assert (await anext(waiting)).revision == HISTORY_MAX + 1
        for _ in range(2):
            with pytest.raises(ChangesLost):
                await anext(idle)
        assert not idle.connected


@pytest.mark.long
def test_no_key_is_taken_over_before_its_ttl_has_passed():
    """Owners abandon a key under crashes and partitions, in runs of ten TTLs."""
    ttl, takeovers = 2.0, []

    async def own(client):
        leases, sent = client.replica, trio.current_time()
        version = await leases.do(Leases.put, "lock", client.name, ttl, 0)
        for earlier, until in client.notes.items():
            assert earlier >= version or until <= trio.current_time()
        takeovers.extend([version] * (version > 1))
        while version:
            client.notes[version] = sent + ttl * 0.85
            await trio.sleep(client.random.uniform(0, 1.5 * ttl))
            sent = trio.current_time()
            version *= await leases.do(Leases.renew, "lock", ttl, version)
        await trio.sleep(0.3)

    def invariant(leases):
        assert leases.deadlines == [(lease.expires, key) for key, lease in leases.keys.items()]
        for change in leases.history:
            assert change.kind == ("put" if change.revision % 2 else "expired")

    simulate(
        Leases[str],
        workload=own,
        seeds=range(6),
        invariant=invariant,
        seconds=10 * ttl,
    )

    assert len(takeovers) >= 3
