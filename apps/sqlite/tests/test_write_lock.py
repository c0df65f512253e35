"""Who has the turn to write: two writers with one log, on a clock that the test moves."""

from __future__ import annotations

import cbor2
import pytest

from apps.sqlite.tests.test_machine import apply_entry, opened
from quorum_sqlite import writer as writer_module
from quorum_sqlite.frames import PageMap
from quorum_sqlite.machine import PageMachine, Step
from quorum_sqlite.pages import ZEROS
from quorum_sqlite.protocol import TurnLost
from quorum_sqlite.writer import KEEP_TURN_AFTER, PART_PAGES_MAX, PROBES_MAX, Commit, Turn, Writer


class Pair:
    """A transaction at ann has the turn, and one at bob waits. A probe is due each second."""

    def __init__(self, top, monkeypatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(writer_module, "monotonic", lambda: self.now)
        self.ann, self.bob = (
            Writer(opened(top / name), name, silence_timeout=PROBES_MAX) for name in ("ann", "bob")
        )
        self.holder, self.waiter = self.ann.request_turn("worker 1"), self.bob.request_turn("other")
        self.run(1, self.ann, self.bob)

    def deliver(self, entry) -> None:
        for writer in (self.ann, self.bob):
            apply_entry(writer.machine, entry)

    def run(self, seconds: int, *writers: Writer) -> None:
        for _ in range(seconds):
            self.now += 1
            for writer in writers:
                if entry := writer.sign_of_life(is_behind=False):
                    self.deliver(entry)
                if entry := writer.next_entry():
                    self.deliver(entry)
                    writer.proposed(is_committed=True)


@pytest.fixture
def pair(tmp_path, monkeypatch) -> Pair:
    return Pair(tmp_path, monkeypatch)


def commit(writer: Writer, turn: Turn, count: int = 1) -> Commit:
    pages = PageMap(writer.machine.directory)
    for number in range(count):
        pages[number] = ZEROS
    return writer.commit(turn, writer.machine.view(), pages, count)


def test_a_slow_transaction_keeps_the_write_lock_and_is_logged_once(pair, caplog):
    """Otherwise two slow workers would take the write lock from each other forever."""
    local = pair.ann.request_turn("worker 2")
    pair.run(100, pair.bob, pair.ann)
    assert not local.granted.is_set()
    assert not pair.waiter.granted.is_set()
    assert caplog.text.count("worker 1 has had the turn") == 1
    assert "server ann" in pair.bob.describe_holder()

    sent = commit(pair.ann, pair.holder)
    pair.run(1, pair.ann)
    assert sent.is_committed
    assert pair.waiter.granted.is_set()


def test_the_next_writer_begins_only_when_the_last_commit_has_ended(pair):
    """A row that is later lost must not cause an `IntegrityError`."""
    pair.ann.end_turn(pair.holder)
    pair.run(1, pair.ann)
    second = pair.bob.request_turn("second")
    commit(pair.bob, pair.waiter)
    assert not second.granted.is_set()
    pair.run(1, pair.bob)
    assert second.granted.is_set()


def test_a_silent_server_loses_the_write_lock(pair):
    """Its transaction cannot commit afterwards."""
    pair.run(PROBES_MAX + 1, pair.bob)
    assert pair.waiter.granted.is_set()
    with pytest.raises(TurnLost):
        commit(pair.ann, pair.holder)


def test_a_late_heartbeat_does_not_put_its_server_back_into_the_queue(pair):
    """A server that is behind sends them for a write lock that it has already passed on."""
    commit(pair.ann, pair.holder)
    late = pair.ann.sign_of_life(is_behind=True)
    pair.run(1, pair.ann)
    pair.deliver(late)
    assert pair.bob.machine.state.queue == ["bob"]


def test_a_lone_writer_sends_heartbeats_only_while_it_cannot_know_who_waits(pair):
    """A transaction that is left open must not wear the disks."""
    pair.bob.end_turn(pair.waiter)
    pair.deliver(pair.ann.entry(Step.LEAVE, "bob"))
    assert [bool(pair.ann.sign_of_life(is_behind=it)) for it in (False, True)] == [False, True]


def test_an_election_does_not_evict_the_write_lock_holder(pair):
    """Proposals fail or hang, and the waiting server finds the new leader first."""
    for _ in range(100):
        pair.now += 1
        pair.bob.next_entry()
        pair.bob.proposed(is_committed=False)
    pair.now += 100
    pair.run(PROBES_MAX - 1, pair.bob)
    assert not pair.waiter.granted.is_set()


def test_an_eviction_that_arrives_after_a_heartbeat_is_ignored(pair):
    """It may have waited for a leader."""
    pair.run(PROBES_MAX, pair.bob)
    eviction = pair.bob.next_entry()
    assert cbor2.loads(eviction)[1][0][0] == Step.EVICT
    pair.run(1, pair.ann)
    pair.deliver(eviction)
    assert not pair.waiter.granted.is_set()


@pytest.mark.parametrize("is_rule_broken", [False, True])
def test_a_large_commit_that_has_lost_the_write_lock_disturbs_no_other(
    pair, monkeypatch, is_rule_broken
):
    """Without the rule, each of its late chunks clears those of the new holder."""
    if is_rule_broken:
        monkeypatch.setattr(PageMachine, "_has_turn", lambda *_: True)
    lost = commit(pair.ann, pair.holder, PART_PAGES_MAX + 1)
    late = pair.ann.next_entry()
    pair.run(PROBES_MAX + 1, pair.bob)
    assert (lost.ended.is_set(), lost.is_committed) == (True, False)

    sent = commit(pair.bob, pair.waiter, PART_PAGES_MAX + 1)
    for _ in range(3):
        pair.run(1, pair.bob)
        pair.deliver(late)
    assert sent.is_committed != is_rule_broken


def test_a_failed_commit_is_not_applied_when_its_server_regains_the_write_lock(pair):
    """The database is unchanged, so only the lock's generation shows that the entry is late."""
    commit(pair.ann, pair.holder)
    late = pair.ann.next_entry()
    pair.run(PROBES_MAX + 1, pair.bob)
    pair.bob.end_turn(pair.waiter)
    pair.ann.request_turn("again")
    pair.run(1, pair.ann, pair.bob)
    pair.deliver(late)
    assert (pair.ann.machine.state.queue, pair.ann.machine.state.count) == (["ann"], 0)


def test_a_commit_releases_the_write_lock_unless_its_server_keeps_writing(pair):
    """Another machine then needs one entry to get the lock, and a lone writer needs none."""
    pair.ann.end_turn(pair.holder)
    pair.bob.end_turn(pair.waiter)
    queues = []
    for writer in [pair.bob] * KEEP_TURN_AFTER + [pair.ann, pair.bob]:
        turn = writer.request_turn("worker")
        pair.run(2, pair.ann, pair.bob)
        sent = commit(writer, turn)
        pair.run(1, writer)
        assert sent.is_committed
        queues.append(list(writer.machine.state.queue))
    assert queues == [[]] * (KEEP_TURN_AFTER - 1) + [["bob"], [], []]


def test_a_late_duplicate_of_a_commit_does_not_release_the_next_write_lock(pair):
    """A second transaction has begun to wait before the entry was sent again."""
    pair.ann.end_turn(pair.holder)
    pair.run(1, pair.ann)
    commit(pair.bob, pair.waiter)
    late, second = pair.bob.next_entry(), pair.bob.request_turn("second")
    pair.run(1, pair.bob)
    pair.deliver(late)
    sent = commit(pair.bob, second)
    pair.run(1, pair.bob)
    assert sent.is_committed
