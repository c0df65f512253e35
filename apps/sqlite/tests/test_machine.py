"""The state machine alone: its one rule, its files, and its bounded memory."""

from __future__ import annotations

import tracemalloc
from itertools import count

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from apps.sqlite.tests.cluster import wait_until
from quorum.errors import StorageError, UnsupportedFormat
from quorum.lowlevel import Entries
from quorum_sqlite import redo_log
from quorum_sqlite.frames import DAMAGED, PageMap
from quorum_sqlite.machine import PageMachine, Step
from quorum_sqlite.pages import ZEROS, differences, patched
from quorum_sqlite.protocol import PAGE

INDEXES = count(1)


def opened(directory) -> PageMachine:
    directory.mkdir(exist_ok=True)
    machine = PageMachine()
    machine.open(directory)
    return machine


def apply_entry(machine, payload: bytes) -> None:
    machine.apply(Entries(next(INDEXES), (1,), (0,), b"\0", (payload,)))


def apply(machine, *step) -> None:
    """Apply an entry that needs no turn."""
    apply_entry(machine, cbor2.dumps(["ann", [step]]))


def write(machine, base, id, texts, *, count=3, part=0, parts=1) -> None:
    """Put a text at the start of each of these pages."""
    changes = {number: [(0, text)] for number, text in texts.items()}
    apply(machine, Step.WRITE, base, id, count, part, parts, changes)


def checkpoint(machine, index=None) -> None:
    """Take a checkpoint, and wait until its pages are in the database file."""
    machine.sync(index or next(INDEXES))
    wait_until(lambda: not machine.file.changes.closed)


def content(view) -> list[bytes]:
    return [page.rstrip(b"\0") for page in view.read_many(range(view.count))]


@given(st.lists(st.tuples(st.integers(0, PAGE - 1), st.integers(0, 255))), st.booleans())
def test_a_page_delta_turns_one_page_into_the_other(changes, is_new):
    old = ZEROS if is_new else bytes(range(256)) * 16
    new = bytearray(old)
    for offset, byte in changes:
        new[offset] = byte
    assert patched(old, differences(old, bytes(new))) == new


def test_a_write_is_applied_only_to_the_state_on_which_it_was_made(tmp_path):
    """Conflicting writes and late retries change nothing."""
    machine = opened(tmp_path)
    write(machine, b"", b"1", {0: b"a"})
    write(machine, b"", b"other", {1: b"x"})
    write(machine, b"1", b"2", {0: b"b"})
    write(machine, b"", b"1", {0: b"a"})
    assert content(machine.view()) == [b"b", b"", b""]
    assert machine.state.last_writes == {"ann": b"2"}


@pytest.mark.parametrize("way", ["restart", "snapshot"])
def test_a_chunked_write_is_atomic(tmp_path, way):
    """Its first chunks are invisible, but are in checkpoints and snapshots."""
    first = opened(tmp_path / "a")
    for part in (0, 2, 1, 0, 1):  # some are early, and some are repeated
        write(first, b"", b"1", {part: b"part"}, part=part, parts=3)
    first.sync(5)
    second = opened(tmp_path / ("a" if way == "restart" else "b"))
    if way == "snapshot":
        second.restore(b"".join(first.snapshot()))
    assert content(second.view()) == []
    write(second, b"", b"1", {2: b"part"}, part=2, parts=3)
    assert content(second.view()) == [b"part"] * 3


def test_a_read_view_keeps_its_pages(tmp_path):
    """The file is changed, truncated, grown and replaced under it."""
    machine = opened(tmp_path)
    write(machine, b"", b"1", {0: b"a", 2: b"c"})
    checkpoint(machine)
    view = machine.view()
    write(machine, b"1", b"2", {0: b"x"}, count=1)
    checkpoint(machine)
    assert content(view) == [b"a", b"", b"c"]
    write(machine, b"2", b"3", {})
    machine.restore(b"".join(machine.snapshot()))
    checkpoint(machine)
    assert (content(view), content(machine.view())) == ([b"a", b"", b"c"], [b"x", b"", b""])


def test_a_read_view_discards_its_read_ahead_after_its_own_commit(tmp_path):
    """A cursor may continue with its scan after a commit of its connection."""
    machine, written = opened(tmp_path), PageMap(tmp_path)
    write(machine, b"", b"1", {1: b"old"})
    view = machine.view()
    view.read_ahead(range(3))
    written[1] = b"new"
    view.advance(written, b"2", 3)
    assert content(view) == [b"", b"new", b""]


def test_a_damaged_page_is_neither_patched_nor_copied(tmp_path):
    """It stays damaged until a repair with its present content. Other writes delay nothing."""
    machine = opened(tmp_path)
    write(machine, b"", b"1", {1: b"100"})
    checkpoint(machine)
    machine.file.path.write_bytes(machine.file.path.read_bytes().replace(b"100", b"109"))
    apply(machine, Step.WANT, [1])
    write(machine, b"1", b"2", {1: b"2"})
    with pytest.raises(OSError, match="damaged"):
        list(machine.snapshot())

    apply(machine, Step.REPAIR, [(1, b"1", b"100".ljust(PAGE, b"\0"))])
    assert machine.view().read(1) == DAMAGED
    write(machine, b"2", b"3", {2: b"other"})
    apply(machine, Step.REPAIR, [(1, b"2", b"200".ljust(PAGE, b"\0"))])
    assert content(machine.view()) == [b"", b"200", b"other"]


def test_a_damaged_checkpoint_and_a_foreign_snapshot_are_refused(tmp_path):
    """The errors say what to do."""
    machine, file = opened(tmp_path), tmp_path / "checkpoint"
    machine.sync(1)
    file.write_bytes(file.read_bytes().replace(b"turns\x00", b"turns\x02"))
    with pytest.raises(StorageError, match=r"move everything out of .* start this server"):
        opened(tmp_path)
    with pytest.raises(UnsupportedFormat, match="quorum-sqlite import"):
        machine.restore(b"SQLite format 3".ljust(PAGE))


def test_memory_does_not_grow_with_a_transaction(tmp_path):
    """Staged pages, changed pages and those that a reader keeps go to files."""
    machine, size = opened(tmp_path), 4000
    write(machine, b"", b"1", {}, count=size)
    checkpoint(machine)
    view = machine.view()
    tracemalloc.start()
    try:
        for part in range(size // 100):
            texts = dict.fromkeys(range(100 * part, 100 * part + 100), b"new")
            write(machine, b"1", b"2", texts, count=size, part=part, parts=size // 100)
        checkpoint(machine)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size * PAGE / 2
    assert (set(content(view)), set(content(machine.view()))) == ({b""}, {b"new"})


@pytest.mark.parametrize("tail", [b"", b"torn", bytes(100), b"\xff" * 50], ids=len)
def test_a_restart_restores_what_was_applied_after_the_checkpoint(tmp_path, tail):
    """The log can be continued after a torn write."""
    machine = opened(tmp_path)
    write(machine, b"", b"1", {0: b"a"})
    checkpoint(machine)
    write(machine, b"1", b"2", {1: b"b"})
    with (tmp_path / "redo").open("ab") as file:
        file.write(tail)
    write(opened(tmp_path), b"2", b"3", {2: b"c"})
    assert content(opened(tmp_path).view()) == [b"a", b"b", b"c"]


def test_a_redo_log_from_before_the_checkpoint_is_ignored(tmp_path):
    """The server has crashed before it could empty that log."""
    machine = opened(tmp_path)
    write(machine, b"", b"1", {0: b"a"})
    old = (tmp_path / "redo").read_bytes()
    checkpoint(machine, index := next(INDEXES))
    (tmp_path / "redo").write_bytes(old)
    assert PageMachine().open(tmp_path) == index


def test_a_server_knows_whether_it_may_have_lost_applied_entries(tmp_path, monkeypatch):
    """A new disk or a power failure can lose them, but not a crash or an orderly reboot."""
    monkeypatch.setattr(redo_log, "BOOT_ID", boot := tmp_path / "boot")
    boot.write_text("first")
    machine = opened(tmp_path)
    assert not machine.redo_log.is_complete(last_index=0)
    machine.redo_log.mark_complete()
    assert opened(tmp_path).redo_log.is_complete(last_index=1)
    boot.write_text("second")
    opened(tmp_path).close()
    assert not opened(tmp_path).redo_log.is_complete(last_index=1)
    assert opened(tmp_path).redo_log.is_complete(last_index=0)
    machine.close()
    assert opened(tmp_path).redo_log.is_complete(last_index=1)
