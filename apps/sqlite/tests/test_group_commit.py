"""Writers of one server share entries of the log, and none waits long for another."""

from __future__ import annotations

import cbor2
import pytest

from apps.sqlite.tests.test_machine import apply, opened
from quorum_sqlite import writer as writer_module
from quorum_sqlite.machine import Step
from quorum_sqlite.pages import ZEROS, PageMap
from quorum_sqlite.writer import Turn, Writer


class Stop(Exception):
    """Ends `Writer.send`, where it would propose an entry or wait."""


@pytest.fixture
def clock(monkeypatch) -> list[float]:
    now = [0.0]
    monkeypatch.setattr(writer_module, "monotonic", lambda: now[0])
    return now


@pytest.fixture
def writer(tmp_path, clock) -> Writer:
    """It is the turn of its server."""
    machine = opened(tmp_path)
    apply(machine, Step.JOIN)
    return Writer(machine, "ann", silence_timeout=1, idle_timeout=5)


def commit(writer: Writer, turn: Turn) -> None:
    """Add one page to the database."""
    (view, _), pages = writer.newest_view(), PageMap(writer.machine.directory)
    pages[view.count] = ZEROS
    writer.commit(turn, view, pages, count=view.count + 1, changes_schema=False)


def pages_sent(writer: Writer) -> list[int]:
    """Return the pages of the entry that the writer proposes now, if it proposes one."""

    def propose(entry: bytes) -> bool:
        _, [(*_, changes)] = cbor2.loads(entry)
        raise Stop(*changes)

    def wait(_seconds: float) -> None:
        raise Stop

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(writer.machine.lock, "wait", wait)
        with pytest.raises(Stop) as stop:
            writer.send(propose)
    return list(stop.value.args)


def test_writers_that_stand_in_line_share_an_entry(writer):
    """The entry goes out when the last writer begins, so that writer works meanwhile."""
    first, second, third, _last = (writer.request_turn() for _ in range(4))
    for turn in (first, second):
        commit(writer, turn)
        assert pages_sent(writer) == []
    commit(writer, third)
    assert pages_sent(writer) == [0, 1, 2]


def test_a_slow_writer_delays_an_earlier_commit_only_briefly(writer, clock):
    """The second transaction keeps its turn."""
    first, _slow, _last = (writer.request_turn() for _ in range(3))
    commit(writer, first)
    assert pages_sent(writer) == []
    clock[0] += writer_module.GATHER_SHARE
    assert pages_sent(writer) == [0]
