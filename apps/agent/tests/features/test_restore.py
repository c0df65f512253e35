"""Restoring a backup through the log, identically on every replica."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
import trio
from attrs import Factory, define, evolve, frozen

import quorum
from apps.agent.tests.backups import add, backup_of, chunks_of, restore
from catalog import Denied, Holder, KeptTable, Node, Refused, Service, TtlCheck
from catalog._cluster.callers import Access
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Mode
from catalog._registry.calls import now, written
from catalog._registry.indexes import Indexes
from catalog._registry.kept_instance import Report
from catalog._registry.kept_services import KeptServices
from catalog._registry.keys.part import LOCK_DELAYED, Keys
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog.testing import open_cluster
from catalog_agent import snapshots
from catalog_agent.features import restores
from catalog_agent.features.history import History
from catalog_agent.features.history.part import Leader
from catalog_agent.features.restores import MALFORMED, Restores
from catalog_agent.registry import AgentRegistry, add_features
from quorum.batteries import Table
from quorumkit._behaviours import run_at_library_version
from tests.catalog.registry.services.steps import instances, refusal
from tests.catalog.stores import Store

NODE = Node("n1", "10.0.0.1")


def session(name, **settings):
    """A session that depends on no check, and by default leaves no delay."""
    return SessionRecord(name, "n1", node_checks=(), **{"lock_delay": 0.0, **settings})


def get(store, key):
    return store.read(Keys.get, key).value


@pytest.fixture
def old():
    """A registry whose log was long."""
    store = Store(AgentRegistry())
    store.index = 1000
    store.do(Services.register_node, NODE)
    store.do(Services.register_service, "n1", Service("web", checks=[TtlCheck(9)]))
    store.do(Keys.put, "a", b"1")
    store.do(Keys.put, "deleted", b"")
    store.do(Keys.delete, "deleted")
    store.do(Sessions.create, session("s", ttl=10))
    store.do(Keys.acquire, "lock", b"", "s")
    return store


@pytest.fixture
def new(store):
    """A registry of another cluster, whose log has just begun."""
    store.do(Services.register_node, NODE)
    store.do(Services.register_service, "n1", Service("db"))
    store.do(Keys.put, "c", b"3")
    return store


def test_a_restore_brings_back_all_values_with_new_indexes(old, new):
    """Values come back; indexes are those of the entry that restored them."""
    at = restore(new, old)

    assert (b"1", at) == (get(new, "a").value, get(new, "a").modify_index)
    assert get(new, "c") is None
    (web,) = instances(new, "web")
    indexed: tuple[Any, ...] = web, web.node, web.service, *web.checks
    assert {(at, at)} == {(row.create_index, row.modify_index) for row in indexed}
    assert ("s", 1) == (get(new, "lock").session, get(new, "lock").lock_index)
    reads: list[Any] = [(Keys.get, key) for key in ("a", "c", "deleted")]
    reads += [(Services.lookup, "web"), (Services.lookup, "db"), (Sessions.get, "s")]
    for read in (*reads, (Keys.names,), (Services.nodes,), (Services.names,)):
        assert at == new.read(*read).index, read
    assert at == new.read(Indexes.latest)


def test_a_snapshot_of_a_restored_registry_round_trips(old, new):
    """A replica that starts from it is equal."""
    restore(new, old)

    assert new.snapshot() == new.copy().snapshot()


def test_fencing_tokens_keep_growing_after_a_restore(old, new):
    """The next holder's token fences off the holder from before the restore."""
    new.do(Sessions.create, session("t"))
    for key in ("lock", "gone", "a") * 3:
        new.do(Keys.acquire, key, b"", "t")
        new.do(Keys.release, key, b"", "t")
    before = new.do(Keys.acquire, "lock", b"", "t").lock_index
    new.do(Keys.delete, "gone")
    restore(new, old)
    holder = get(new, "lock")
    assert "s" == holder.session
    assert holder.lock_index > before == 4
    new.do(Sessions.destroy, "s")
    new.do(Sessions.create, session("v"))

    assert new.do(Keys.acquire, "lock", b"", "v").lock_index > holder.lock_index
    assert new.do(Keys.acquire, "gone", b"", "v").lock_index > 3
    assert new.do(Keys.acquire, "a", b"", "v").lock_index > 3


def test_the_clock_continues_and_lock_delays_keep_their_remaining_time(old, new):
    """The clocks of two logs have nothing to do with each other."""
    old.time, new.time = 90.0, 2.0
    old.do(Sessions.create, session("d", lock_delay=5.0))
    old.do(Keys.acquire, "slow", b"", "d")
    old.do(Sessions.destroy, "d")
    restore(new, old)
    new.do(Sessions.create, session("w"))

    new.time = 6.999
    assert LOCK_DELAYED == refusal(new, Keys.acquire, "slow", b"", "w")
    new.time = 7.0
    assert refusal(new, Keys.acquire, "slow", b"", "w") is None


def test_a_restored_session_gets_its_full_ttl(old, new):
    """Its holder could not renew it in this cluster before."""
    old.pass_time(10)
    old.pass_time(9)
    restore(new, old)

    new.pass_time(10)
    new.pass_time(9)
    assert new.read(Sessions.get, "s").value
    new.pass_time(1)
    assert not new.read(Sessions.get, "s").value


def test_only_a_management_token_restores_and_access_control_stays_on(old, new):
    """The backup is of a cluster without access control."""
    mode = Mode(Access.WRITE, "dc1", False, "")
    new.do(Tokens.set_mode, mode)
    restore(new, old)
    assert mode == new.read(Tokens.mode)

    new.token = ""
    with pytest.raises(Denied):
        restore(new, old)


def test_history_timestamps_are_not_in_the_future_after_a_restore(old, new):
    """It stays that of this cluster, whose clock is behind that of the backup."""
    for store, leader in ((old, "theirs"), (new, "ours")):
        store.do(History.record_leader, Leader(leader, (leader,), ()), 0)
    old.time, new.time = 90.0, 2.0

    restore(new, old)

    last, *others = new.read(History.events).value
    assert (2_000, "the catalog was replaced") == (last.time_ms, last.text)
    assert "ours" in repr(others)
    assert "theirs" not in repr(others)


SPOILT = {
    "none first": lambda first, middle, last: [*middle, last],
    "one twice": lambda first, middle, last: [first, middle[0], *middle, last],
    "one missing": lambda first, middle, last: [first, *middle[1:], last],
    "another's": lambda first, middle, last: [first, ("r2", 1, b"", False), *middle, last],
    "cut short": lambda first, middle, last: [first, (*middle[0][:3], True)],
    "no snapshot": lambda *_: chunks_of(b"x" * 300),
    "not compressed": lambda *_: [("r1", 0, bytes(100), True)],
}


@pytest.mark.parametrize("how", SPOILT)
def test_invalid_chunks_change_nothing(old, new, how):
    """It is refused with a sentence, and the next attempt starts from nothing."""
    first, *middle, last = chunks = chunks_of(backup_of(old))
    before = new.read(Keys.names)

    with pytest.raises(Refused, match="begin again") as refused:
        add(new, *SPOILT[how](first, middle, last))

    assert MALFORMED == refused.value.code
    assert before == new.read(Keys.names)
    add(new, *chunks)
    assert get(new, "a")


def test_an_oversized_snapshot_is_refused(old, new, monkeypatch):
    """The limit holds for the chunks, and for what they become when they are decompressed."""
    monkeypatch.setattr(restores, "CHUNK_BYTES", 500)
    monkeypatch.setattr(restores, "RESTORE_BYTES_MAX", 750)

    for chunks in (chunks_of(backup_of(old))[:2], [("r1", 0, bytes(501), False)]):
        with pytest.raises(Refused, match="too large"):
            add(new, *chunks)
    with pytest.raises(Refused, match="more than 750 bytes"):
        add(new, *chunks_of(backup_of(old)[:100] + bytes(9000)))


def test_replicas_are_equal_wherever_a_snapshot_splits_the_log(old, new):
    """One replica restarts from its snapshot between the chunks and other commands."""
    other, random = new.copy(), Random(1)
    for chunk in chunks_of(backup_of(old), size=1000):
        value = random.randbytes(1)
        for replica in (new, other):
            replica.do(Keys.put, "k", value)
            add(replica, chunk)
        assert new.snapshot() == other.snapshot()
        other = other.copy()

    assert get(other, "a")


def test_a_snapshot_with_unfinished_chunks_is_restored_without_them(old, new):
    """They belong to the cluster that saved it."""
    old.do(Restores.add, "unfinished", 0, b"first", is_last=False)

    restore(new, old)

    assert b"1" == get(new, "a").value
    assert MALFORMED == refusal(new, Restores.add, "unfinished", 1, b"", is_last=False)


def test_a_snapshot_needs_the_versions_that_it_was_written_with(old, new):
    """The active version decides, so that upgraded and other servers give the same answer."""
    with pytest.raises(Refused, match="has version 2 of the registry"):
        add(new, *chunks_of(backup_of(old, version=2)))


@frozen
class Lease:
    """A row with a time of the cluster, and with the index of its entry."""

    until: float
    create_index: int = 0
    modify_index: int = 0


@define
class Leasing(AgentRegistry):
    """A registry of a user."""

    leases: Table[str, Lease] = Factory(Table)
    workers: KeptTable[str] = Factory(KeptTable)
    granted: int = 0

    @quorum.command
    def grant(self, name: str) -> Lease:
        self.leases.put(name, written(Lease(now().time + 10), None))
        self.workers.hold(name, name, Holder(name), ttl=10)
        self.granted += 1
        return self.leases[name]

    def _on_restored(self, shift: float) -> None:
        for name, lease in self.leases.scan().items():
            if name == "faulty":
                raise Refused("the reaction fails")
            self.leases.put(name, evolve(lease, until=lease.until + shift))


def test_a_row_expires_after_its_remaining_time_in_a_younger_cluster():
    """It does not stay for as long as the old cluster had run. A kept row gets its whole time."""
    old, new = Store(Leasing()), Store(Leasing())
    old.time = 15.0
    old.do(Leasing.grant, "a")
    old.time, new.time = 18.0, 1.0

    restore(new, old)

    assert (8.0, 1) == (new.state.leases["a"].until, new.state.granted)
    assert 6.0 == new.state.workers.next_expiry()  # the first half of its ten seconds


def test_an_instance_without_an_agent_expires_in_a_younger_cluster(old, new):
    """The old cluster has extended the TTLs until a time that the new one reaches in a day."""
    web = Service("web", address="10.0.0.7", checks=[TtlCheck(10)])
    old.time = 86400.0
    old.do(KeptServices.register, web, "dc1", None, None)
    old.do(KeptServices.extend, 1.0)

    restore(new, old)
    new.do(KeptServices.heartbeat, "at-10.0.0.7/web", Report())

    assert 5.0 == new.state.kept_services.next_expiry()  # the first half of its ten seconds


def test_the_kept_instances_in_a_backup_of_0_11_are_converted(old, new):
    """They replace those of the upgraded cluster, and expire without heartbeats."""
    kept, lost = (Service("kept", name, "10.0.0.7", checks=[TtlCheck(10)]) for name in ("a", "b"))
    for command, *args in (
        (KeptServices.register, kept, "dc1", Holder("block"), None),
        (KeptServices.maintain, "at-10.0.0.7/a", "repairs"),
    ):
        run_at_library_version(3, old.do, command, *args)
    new.do(KeptServices.register, lost, "dc1", None, None)

    restore(new, old)
    assert new.do(KeptServices.heartbeat, "at-10.0.0.7/a", Report(), quorum.caller_of("block"))

    assert [("a", False)] == [(it.service.id, it.healthy) for it in instances(new, "kept")]
    assert ["at-10.0.0.7/a"] == [*new.read(KeptServices.list_overrides)]
    for _ in range(2):  # the halves of its lease
        new.pass_time(5)
    assert not instances(new, "kept")


def test_a_secondary_index_follows_the_new_log_indexes():
    """All rows count as written by the restore."""
    store = Store(Leasing())
    lease = store.do(Leasing.grant, "a")
    assert store.state.leases.where("modify_index", lease.modify_index)

    index = restore(store, store)

    assert not store.state.leases.where("modify_index", lease.modify_index)
    assert ["a"] == [*store.state.leases.where("modify_index", index)]


def test_a_restore_that_fails_at_its_end_changes_nothing(new):
    """The class lacks the backup's tables, or its reaction raises an exception."""
    old, same = Store(Leasing()), Store(Leasing())
    old.do(Leasing.grant, "faulty")

    with pytest.raises(Refused, match="has fields that the class of this registry lacks"):
        restore(new, old)
    with pytest.raises(Refused, match="the reaction fails"):
        restore(same, old)

    assert get(new, "c")
    assert 0 == same.state.granted == len(same.state.leases)


async def test_a_restored_backup_is_corrected_within_seconds(autojump_clock):
    """It has an instance that has ended and a node that has failed, and lacks a new instance."""
    async with open_cluster(
        AgentRegistry, application=add_features, servers=1, clients=2
    ) as cluster:
        server, first, second = (cluster.nodes[name] for name in ("s1", "c1", "c2"))
        await first.register(Service("web", "ended"))
        await second.register(Service("web", "failed"))
        _, backup = await snapshots.save(server)
        await first.deregister("ended")
        await first.register(Service("web", "new"))
        await cluster.crash("c2")
        await trio.sleep(20)
        await snapshots.restore(server, backup)
        await trio.sleep(5)
        assert ["new"] == [
            instance.service.id for instance in (await server.lookup("web")).instances
        ]
