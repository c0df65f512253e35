"""Tests of restoring a snapshot through the log, identically on every replica."""

from __future__ import annotations

from hashlib import sha256

import pytest
import trio
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog.cluster.operator import RestoreChunk
from catalog.errors import ProtocolError
from catalog.features.kv.commands import LOCK_DELAYED, Acquire, DeleteKey, PutKey, Release
from catalog.features.kv.queries import Get, Keys
from catalog.features.services.checks import TtlCheck
from catalog.features.services.commands import RegisterNode, RegisterService
from catalog.features.services.queries import Checks, Lookup, Nodes, Services
from catalog.features.services.values import Node, Service
from catalog.features.sessions.table import CreateSession, DestroySession
from catalog.features.sessions.values import Session
from catalog.rpc.codec import dumps
from catalog.store import restore as restoring
from catalog.store.command import Refusal
from catalog.store.restore import CHUNK_MARK, SNAPSHOT_CHUNK_BYTES, encode_chunk
from catalog.store.snapshot import Image
from catalog.store.write import encode
from quorum.core.messages import Entries
from tests.catalog.stores import Registry

NODE = Node("n1", "10.0.0.1")


def written(registry, *commands, stamp=0):
    """Write commands or pieces, one entry each, in one run."""
    payloads = tuple(
        encode_chunk(one) if isinstance(one, RestoreChunk) else encode(one) for one in commands
    )
    count = len(payloads)
    first = registry.applied + 1
    run = Entries(first, (1,) * count, (stamp,) * count, bytes(count), payloads)
    return list(registry.apply(run))


def session(name):
    """A session that depends on no check, and leaves no delay."""
    return Session(name, "n1", node_checks=(), lock_delay=0.0)


@pytest.fixture
def old():
    """A registry whose log was long."""
    registry = Registry()
    registry.applied = 1000
    written(registry, RegisterNode(NODE), RegisterService("n1", Service("web")))
    written(registry, PutKey("a", b"1"), PutKey("b", b"2"), CreateSession(session("s")))
    written(registry, Acquire("lock", b"", session="s"))
    return registry


@pytest.fixture
def new():
    """A registry of another cluster, whose log has just begun."""
    registry = Registry()
    written(registry, RegisterNode(NODE), RegisterService("n1", Service("db")), PutKey("c", b"3"))
    return registry


def pieces(snapshot, *, size=100, name="r1"):
    """Cut a snapshot, as `catalog.snapshots` does."""
    cuts = [snapshot[at : at + size] for at in range(0, len(snapshot), size)]
    return [
        RestoreChunk(
            name, number, cut, sha256(snapshot).digest() if number == len(cuts) - 1 else b""
        )
        for number, cut in enumerate(cuts)
    ]


def test_everything_is_as_it_was_and_counts_as_written_now(old, new):
    """Values come back; indexes are those of the entry that restored them."""
    chunks = pieces(old.to_bytes())
    answers = written(new, *chunks)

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


def test_invalid_status_indexes_stop_no_server(old, new):
    """All count as changed now, however many the snapshot has."""
    image = Image.from_bytes(old.to_bytes())
    odd = evolve(image, services=evolve(image.services, status_indexes=(1,)))
    answers = written(new, *pieces(odd.to_bytes()))
    assert all(answer.ok for answer in answers)
    assert b"1" == new.get("a").value
    assert new.applied == new.find(Checks(None))[1]


def test_a_snapshot_of_a_restored_registry_is_its_own(old, new):
    """Restoring twice changes nothing but the indexes."""
    written(new, *pieces(old.to_bytes()))
    copy = Registry()
    copy.restore(new.to_bytes())

    assert new.to_bytes() == copy.to_bytes()


def test_fencing_tokens_keep_growing_after_a_restore(old, new):
    """The next holder's token fences off the holder from before the restore."""
    written(new, CreateSession(session("t")), CreateSession(session("u")))
    for _ in range(3):
        written(new, Acquire("lock", b"", session="t"), Release("lock", b"", session="t"))
        written(new, Acquire("gone", b"", session="t"), Release("gone", b"", session="t"))
    written(new, Acquire("lock", b"", session="u"), DeleteKey("gone"))
    before = new.get("lock").lock_index
    written(new, *pieces(old.to_bytes()))
    holder = new.get("lock")
    assert "s" == holder.session
    assert holder.lock_index > before == 4
    written(new, DestroySession("s"), CreateSession(session("v")))
    written(new, Acquire("lock", b"", session="v"), Acquire("gone", b"", session="v"))

    assert new.get("lock").lock_index > holder.lock_index
    assert new.get("gone").lock_index > 3


def test_the_clock_continues_and_delays_keep_their_remaining_time(old, new):
    """The clocks of two logs have nothing to do with each other."""
    written(old, CreateSession(Session("d", "n1", node_checks=(), lock_delay=5.0)), stamp=90_000)
    written(old, Acquire("slow", b"", session="d"), DestroySession("d"), stamp=90_000)
    written(new, PutKey("x", b""), stamp=1_000)
    written(new, *pieces(old.to_bytes()), stamp=2_000)
    written(new, CreateSession(session("w")), stamp=2_000)

    (early,) = written(new, Acquire("slow", b"", session="w"), stamp=6_999)
    (late,) = written(new, Acquire("slow", b"", session="w"), stamp=7_000)
    assert LOCK_DELAYED == early.refusal
    assert late.ok


def spoilt(chunks):
    """Return invalid variants of a snapshot's chunks."""
    first, *middle, last = chunks
    return {
        "none first": [*middle, last],
        "one twice": [first, middle[0], *middle, last],
        "one missing": [first, *middle[1:], last],
        "another's": [first, RestoreChunk("r2", 1, b""), *middle, last],
        "wrong sum": [first, *middle, RestoreChunk("r1", last.number, last.data, bytes(32))],
        "no snapshot": pieces(b"x" * 300),
    }


@pytest.mark.parametrize("how", list(spoilt([RestoreChunk("r1", i, b"") for i in range(4)])))
def test_invalid_chunks_change_nothing(old, new, how):
    """It is refused with a sentence, and the next attempt starts from nothing."""
    chunks = pieces(old.to_bytes())
    before = new.find(Keys())
    answers = written(new, *spoilt(chunks)[how])

    assert Refusal.MALFORMED == answers[-1].refusal
    assert "begin again" in answers[-1].detail
    assert before == new.find(Keys())
    assert written(new, *chunks)[-1].ok


def test_an_oversized_snapshot_is_refused(old, new, monkeypatch):
    """The collected chunks have a size limit, and are dropped beyond it."""
    monkeypatch.setattr(restoring, "RESTORE_BYTES_MAX", 150)
    answers = written(new, *pieces(old.to_bytes())[:3])

    assert [True, False, False] == [answer.ok for answer in answers]
    assert "more than 150 bytes" in answers[1].detail
    with pytest.raises(ValueError, match="at most"):
        encode_chunk(RestoreChunk("r1", 0, bytes(SNAPSHOT_CHUNK_BYTES + 1)))


@settings(max_examples=50, deadline=None)
@given(st.data())
def test_replicas_are_equal_however_the_log_is_cut(data):
    """The test varies run lengths, restarts from snapshots, and interleaves other commands."""
    source = Registry()
    written(
        source, RegisterNode(NODE), PutKey("a", b"x" * 200), RegisterService("n1", Service("w"))
    )
    log = [encode(PutKey("k", b"0"))]
    for chunk in pieces(source.to_bytes()):
        log += [encode_chunk(chunk)]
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
        for topic in (("service", "db"), ("key", "nothing"), ("prefix", "c")):
            nursery.start_soon(wait, *topic)
        await trio.testing.wait_all_tasks_blocked()
        written(new, *pieces(old.to_bytes()))
    assert 3 == len(woken)


def test_a_damaged_snapshot_is_refused(new):
    """The registry's usual validation applies."""
    with pytest.raises(ProtocolError):
        new.restore(b"x")


def test_a_restored_state_shares_equal_values(old, new):
    """It shares them with the state that it replaces, and among its instances."""
    api = Service("api", tags=("v1",), meta={"a": "b"}, checks=(TtlCheck(9.0),))
    written(old, *(RegisterService("n1", evolve(api, id=name)) for name in "xy"))
    before, snapshot = old.lookup("api", healthy=False).instances[0], old.to_bytes()

    old.restore(snapshot)
    for registry in (old, new):
        written(registry, *pieces(snapshot))

    after = old.lookup("api", healthy=False).instances[0]
    assert before.service is after.service
    assert before.checks is after.checks
    x, y = (one.service for one in new.lookup("api", healthy=False).instances)
    assert all(getattr(x, name) is getattr(y, name) for name in ("tags", "meta", "checks"))


def test_the_replaced_state_does_not_affect_the_restored_one(old, new):
    """Values that differ only in their indexes are not shared."""
    for registry in (old, new):
        written(registry, RegisterService("n1", Service("api", checks=(TtlCheck(9.0),))))
    new.restore(old.to_bytes())

    assert old.to_bytes() == new.to_bytes()


def test_chunks_are_compressed_in_the_log(new):
    """A chunk that cannot be decompressed is refused."""
    chunk = RestoreChunk("r1", 0, bytes(SNAPSHOT_CHUNK_BYTES))
    assert len(encode_chunk(chunk)) < SNAPSHOT_CHUNK_BYTES // 10

    (answer,) = new.apply(Entries(4, (1,), (0,), bytes(1), (CHUNK_MARK + dumps(chunk),)))
    assert Refusal.MALFORMED == answer.refusal
