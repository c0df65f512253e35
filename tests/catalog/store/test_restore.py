"""Tests of restoring a snapshot through the log, identically on every replica."""

from __future__ import annotations

from hashlib import sha256

import pytest
import trio
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog.errors import ProtocolError
from catalog.features.kv.commands import LOCK_DELAYED, Acquire, DeleteKey, PutKey, Release
from catalog.features.kv.queries import Get, Keys
from catalog.registry.services.checks import TtlCheck
from catalog.features.services.commands import RegisterNode, RegisterService
from catalog.features.services.queries import Lookup, Nodes, Services
from catalog.registry.services.values import Node, Service
from catalog.features.sessions.table import CreateSession, DestroySession
from catalog.registry.sessions.values import SessionRecord
from catalog.store import restore as restoring
from catalog.store.command import Refusal
from catalog.store.machine import machine_of
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES, AppendChunk
from catalog.store.versions import RaiseVersions
from catalog.store.write import encode
from quorum.core.messages import Entries
from tests.catalog.stores import FEATURES, Registry, write

NODE = Node("n1", "10.0.0.1")


def session(name):
    """A session that depends on no check, and leaves no delay."""
    return SessionRecord(name, "n1", node_checks=(), lock_delay=0.0)


@pytest.fixture
def old():
    """A registry whose log was long."""
    registry = Registry()
    registry.applied = 1000
    write(registry, RegisterNode(NODE), RegisterService("n1", Service("web")))
    write(registry, PutKey("a", b"1"), PutKey("b", b"2"), CreateSession(session("s")))
    write(registry, Acquire("lock", b"", session="s"))
    return registry


@pytest.fixture
def new():
    """A registry of another cluster, whose log has just begun."""
    registry = Registry()
    write(registry, RegisterNode(NODE), RegisterService("n1", Service("db")), PutKey("c", b"3"))
    return registry


def chunks_of(snapshot, *, size=100, name="r1"):
    """Cut a snapshot into the commands that restore it."""
    cuts = [snapshot[at : at + size] for at in range(0, len(snapshot), size)]
    return [
        AppendChunk.of(
            name, number, cut, sha256(snapshot).digest() if number == len(cuts) - 1 else b""
        )
        for number, cut in enumerate(cuts)
    ]


def test_everything_is_as_it_was_and_counts_as_written_now(old, new):
    """Values come back; indexes are those of the entry that restored them."""
    chunks = chunks_of(old.to_bytes())
    answers = write(new, *chunks)

    at = new.applied
    assert all(answer.ok for answer in answers)
    assert 3 + len(chunks) == at == answers[-1].index
    assert (b"1", at) == (new.get("a").value, new.get("a").modify_index)
    assert new.get("c") is None
    assert ["web"] == [one.service.id for one in new.lookup("web", healthy=False).instances]
    assert ("s", 1) == (new.get("lock").session, new.get("lock").lock_index)
    assert [at] * 6 == [
        new.find(read)[1]
        for read in (
            Get("a"),
            Get("c"),
            Keys(),
            Lookup("web"),
            Nodes(),
            Services(),
        )
    ]


def test_a_snapshot_of_a_restored_registry_is_its_own(old, new):
    """Restoring twice changes nothing but the indexes."""
    write(new, *chunks_of(old.to_bytes()))
    copy = Registry()
    copy.restore(new.to_bytes())

    assert new.to_bytes() == copy.to_bytes()


def test_fencing_tokens_keep_growing_after_a_restore(old, new):
    """The next holder's token fences off the holder from before the restore."""
    write(new, CreateSession(session("t")), CreateSession(session("u")))
    for _ in range(3):
        write(new, Acquire("lock", b"", session="t"), Release("lock", b"", session="t"))
        write(new, Acquire("gone", b"", session="t"), Release("gone", b"", session="t"))
    write(new, Acquire("lock", b"", session="u"), DeleteKey("gone"))
    before = new.get("lock").lock_index
    write(new, *chunks_of(old.to_bytes()))
    holder = new.get("lock")
    assert "s" == holder.session
    assert holder.lock_index > before == 4
    write(new, DestroySession("s"), CreateSession(session("v")))
    write(new, Acquire("lock", b"", session="v"), Acquire("gone", b"", session="v"))

    assert new.get("lock").lock_index > holder.lock_index
    assert new.get("gone").lock_index > 3


def test_the_clock_continues_and_delays_keep_their_remaining_time(old, new):
    """The clocks of two logs have nothing to do with each other."""
    write(
        old, CreateSession(SessionRecord("d", "n1", node_checks=(), lock_delay=5.0)), stamp=90_000
    )
    write(old, Acquire("slow", b"", session="d"), DestroySession("d"), stamp=90_000)
    write(new, PutKey("x", b""), stamp=1_000)
    write(new, *chunks_of(old.to_bytes()), stamp=2_000)
    write(new, CreateSession(session("w")), stamp=2_000)

    (early,) = write(new, Acquire("slow", b"", session="w"), stamp=6_999)
    (late,) = write(new, Acquire("slow", b"", session="w"), stamp=7_000)
    assert LOCK_DELAYED == early.refusal
    assert late.ok


def test_the_clock_never_goes_back_after_a_restore(old, new):
    """The clock goes on from that of the backup, also on a replica that restarts afterwards."""
    write(old, PutKey("x", b""), stamp=90_000)
    write(new, *chunks_of(old.to_bytes()), stamp=2_000)
    assert 90_000 == new.clock

    for replica in (new.copy(), new):
        write(replica, PutKey("y", b""), stamp=3_000)
        assert 91_000 == replica.clock
        write(replica, *chunks_of(old.to_bytes()), stamp=4_000)
        assert 92_000 == replica.clock
        replica.after_recovery(5_000, 5_000)
        assert 93_000 == replica.clock


def spoilt(chunks):
    """Return invalid variants of a snapshot's chunks."""
    first, *middle, last = chunks
    return {
        "none first": [*middle, last],
        "one twice": [first, middle[0], *middle, last],
        "one missing": [first, *middle[1:], last],
        "another's": [first, AppendChunk.of("r2", 1, b"", b""), *middle, last],
        "wrong sum": [first, *middle, evolve(last, sha256=bytes(32))],
        "no snapshot": chunks_of(b"x" * 300),
    }


@pytest.mark.parametrize("how", list(spoilt([AppendChunk("r1", i, b"") for i in range(4)])))
def test_invalid_chunks_change_nothing(old, new, how):
    """It is refused with a sentence, and the next attempt starts from nothing."""
    chunks = chunks_of(old.to_bytes())
    before = new.find(Keys())
    answers = write(new, *spoilt(chunks)[how])

    assert Refusal.MALFORMED == answers[-1].refusal
    assert "begin again" in answers[-1].detail
    assert before == new.find(Keys())
    assert write(new, *chunks)[-1].ok


def test_an_oversized_snapshot_is_refused(old, new, monkeypatch):
    """The collected chunks have a size limit, and are dropped beyond it."""
    monkeypatch.setattr(restoring, "RESTORE_BYTES_MAX", 150)
    answers = write(new, *chunks_of(old.to_bytes())[:3])

    assert [True, False, False] == [answer.ok for answer in answers]
    assert "more than 150 bytes" in answers[1].detail
    with pytest.raises(ValueError, match="at most"):
        AppendChunk.of("r1", 0, bytes(SNAPSHOT_CHUNK_BYTES + 1), b"")


@pytest.mark.long
@settings(max_examples=50, deadline=None)
@given(st.data())
def test_replicas_are_equal_however_the_log_is_cut(data):
    """The test varies run lengths, restarts from snapshots, and interleaves other commands."""
    source = Registry()
    write(source, RegisterNode(NODE), PutKey("a", b"x" * 200), RegisterService("n1", Service("w")))
    log = [encode(PutKey("k", b"0"))]
    for chunk in chunks_of(source.to_bytes()):
        log += [encode(chunk)]
        log += [encode(PutKey("k", b"1"))] * data.draw(st.integers(0, 2))
    if data.draw(st.booleans()):
        del log[data.draw(st.integers(0, len(log) - 1))]
    one, two = Registry(), Registry()
    run = (1, (1,) * len(log), (7,) * len(log), bytes(len(log)), tuple(log))
    answers = list(one.apply(Entries(*run)))
    others = []
    while two.applied < len(log):
        stop = data.draw(st.integers(two.applied + 1, len(log)))
        others += two.apply(Entries(*run).slice(two.applied + 1, stop + 1))
        if data.draw(st.booleans()):
            copy = Registry()
            copy.restore(two.to_bytes())
            two = copy

    assert answers == others
    assert one.to_bytes() == two.to_bytes()


async def test_a_restore_wakes_all_readers(old, new):
    """Readers wake even if their value is absent from the snapshot."""
    woken = []

    async def wait(*topic):
        await new.wait_change(topic)
        woken.append(topic)

    async with trio.open_nursery() as nursery:
        for topic in (
            ("services", "service", "db"),
            ("keys", "key", "nothing"),
            ("queries", "", ""),
        ):
            nursery.start_soon(wait, *topic)
        await trio.testing.wait_all_tasks_blocked()
        write(new, *chunks_of(old.to_bytes()))
    assert 3 == len(woken)


def test_the_server_takes_no_snapshot_between_two_chunks(old, new):
    """It would hold the old state and the chunks, which a restart must decode all the same."""
    write(old, PutKey("large", bytes(SNAPSHOT_CHUNK_BYTES)))
    *first, last = chunks_of(old.to_bytes())

    write(new, *first)
    assert machine_of(new).is_loading()
    write(new, last)
    assert not machine_of(new).is_loading()


def test_a_damaged_snapshot_is_refused(new):
    """The registry's usual validation applies."""
    with pytest.raises(ProtocolError):
        new.restore(b"x")


def test_a_restored_state_shares_equal_values(old, new):
    """It has one copy of the tags, metadata and checks that its instances have in common."""
    api = Service("api", tags=("v1",), meta={"a": "b"}, checks=(TtlCheck(9.0),))
    write(old, *(RegisterService("n1", evolve(api, id=name)) for name in "xy"))

    write(new, *chunks_of(old.to_bytes()))

    x, y = (one.service for one in new.lookup("api", healthy=False).instances)
    assert all(getattr(x, name) is getattr(y, name) for name in ("tags", "meta", "checks"))


def test_the_replaced_state_does_not_affect_the_restored_one(old, new):
    """Values that differ only in their indexes are not shared."""
    for registry in (old, new):
        write(registry, RegisterService("n1", Service("api", checks=(TtlCheck(9.0),))))
    new.restore(old.to_bytes())

    assert old.to_bytes() == new.to_bytes()


def test_chunks_are_compressed_in_the_log(new):
    """A chunk that cannot be decompressed is refused."""
    data = bytes(SNAPSHOT_CHUNK_BYTES)
    assert len(encode(AppendChunk.of("r1", 0, data, b""))) < SNAPSHOT_CHUNK_BYTES // 10

    (answer,) = write(new, AppendChunk("r1", 0, data))
    assert Refusal.MALFORMED == answer.refusal


def test_a_snapshot_with_unfinished_chunks_is_restored_without_them(old, new):
    """They belong to the cluster that saved it."""
    first, second, *_ = chunks_of(new.to_bytes(), name="unfinished")
    write(old, first)

    assert write(new, *chunks_of(old.to_bytes()))[-1].ok
    assert b"1" == new.get("a").value
    assert not write(new, second)[0].ok


def test_a_snapshot_needs_the_versions_that_it_was_written_with(old, new):
    """The active versions decide, so that upgraded and other servers give the same answer."""
    features = [evolve(one, version=2) if one.name == "kv" else one for one in FEATURES]
    later, upgraded = Registry(features), Registry(features)
    write(later, RaiseVersions(later.supported), PutKey("a", b""))
    chunks = chunks_of(later.to_bytes(), size=1000)

    for registry in (new, upgraded):
        (answer,) = write(registry, *chunks)
        assert "needs version 2 of feature 'kv'" in answer.detail
    write(upgraded, RaiseVersions(upgraded.supported))
    assert write(upgraded, *chunks)[-1].ok
    assert write(upgraded, *chunks_of(old.to_bytes()))[-1].ok
    assert 2 == upgraded.version("kv")
