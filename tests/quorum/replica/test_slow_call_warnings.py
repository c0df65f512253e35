"""The log names the cause of a slow call: a command, a query or the disk."""

import os
import re
from collections import defaultdict, deque
from functools import partial
from pathlib import Path
from threading import get_ident
from typing import ClassVar

import pytest
from attrs import Factory, define, frozen
from prometheus_client import CollectorRegistry

import quorum
from quorum import _timing, command
from quorum._server.applying import applier
from quorum._server.applying.applier import SLOW_SECONDS
from quorum.batteries import Table
from quorum.metrics import exported

NOW = [0.0]
"""The clock by which servers time their work here. It advances only when a test says so."""
WORKED: defaultdict[int, float] = defaultdict(float)
"""Each thread's share of that time. A journal write that merely overlaps a slow query is quick."""


def work(seconds):
    NOW[0] += seconds
    WORKED[get_ident()] += seconds


@define
class Ledger:
    payments: int = 0

    @command
    def pay(self, seconds: float = 0.0) -> None:
        work(seconds)
        self.payments += 1

    @command
    def close_books(self) -> None:
        work(2.0)

    def report(self, seconds: float = 2.0) -> int:
        work(seconds)
        return self.payments


@define
class ThreadedLedger(Ledger):
    in_thread: ClassVar[bool] = True


@pytest.fixture(autouse=True)
def _timed_by_our_clock(no_warnings_about_slow_machines, monkeypatch):
    """Restore the thresholds that other tests run without."""
    monkeypatch.setattr(applier, "SLOW_SECONDS", SLOW_SECONDS)
    for module in ("_replica.queries", "_server.applying.applier", "storage._journal_storage"):
        monkeypatch.setattr(f"quorum.{module}.perf_counter", lambda: NOW[0])
        monkeypatch.setattr(f"quorum.{module}.WARNING_SECONDS", _timing.WARNING_SECONDS)
    monkeypatch.setattr("quorum.storage._journal_storage.perf_counter", lambda: WORKED[get_ident()])
    monkeypatch.setattr(_timing, "monotonic", lambda: NOW[0])


def logged(caplog, event, field):
    return [getattr(it, field) for it in caplog.records if getattr(it, "event", "") == event]


@pytest.mark.parametrize("kind", [Ledger, ThreadedLedger])
async def test_each_slow_query_is_named_once_a_minute(kind, tmp_path, caplog):
    """A frequent one does not hide the others, and a quick run is not logged."""
    async with quorum.serve(kind(), data_dir=tmp_path) as ledger:
        await ledger.read(Ledger.report, 0.4)
        assert [] == logged(caplog, "slow_query", "query")
        for _ in range(3):
            await ledger.read(Ledger.report)
        await ledger.read_stale(lambda it: it.report())
        NOW[0] += 60
        await ledger.read(partial(Ledger.report, seconds=1.0))

    first, anonymous, again = logged(caplog, "slow_query", "query")
    assert "Ledger.report" == first == again
    assert re.search(rf"<lambda> at .*{Path(__file__).name}:\d+$", anonymous)
    assert [] == logged(caplog, "slow_apply", "commands") + logged(caplog, "slow_write", "seconds")


@pytest.mark.parametrize("kind", [Ledger, ThreadedLedger])
async def test_a_quick_query_with_a_large_result_is_named(kind, tmp_path, caplog):
    """Commands wait while the result is copied."""

    class SlowToCopy:
        def __deepcopy__(self, _memo):
            work(2.0)

    def everything(_ledger):
        return [*range(100_000), SlowToCopy()]

    async with quorum.serve(kind(), data_dir=tmp_path) as ledger:
        await ledger.read(everything)

    assert [everything.__qualname__] == logged(caplog, "slow_query", "query")


@pytest.mark.parametrize("kind", [Ledger, ThreadedLedger])
async def test_each_slow_command_is_named_once_a_minute(kind, tmp_path, caplog):
    """Neither the disk nor a query gets the blame."""
    async with quorum.serve(kind(), data_dir=tmp_path) as ledger:
        await ledger.do(Ledger.pay)
        for _ in range(3):
            await ledger.do(Ledger.close_books)
        await ledger.do(Ledger.pay, 1.0)

    assert ["close_books", "pay"] == logged(caplog, "slow_apply", "commands")
    assert "(close_books)" in caplog.text
    assert [] == logged(caplog, "slow_query", "query") + logged(caplog, "slow_write", "seconds")


async def test_a_slow_disk_is_logged_once_and_counted_each_time(tmp_path, monkeypatch, caplog):
    """The histogram has the quick writes too."""

    def slow_sync(_descriptor):
        work(1.5)

    def writes_within(bound):
        labels = {"server": "n1", "le": bound}
        return registry.get_sample_value("quorum_disk_write_seconds_bucket", labels)

    registry = CollectorRegistry()
    async with quorum.serve(Ledger(), data_dir=tmp_path) as ledger:
        await ledger.do(Ledger.pay)
        with exported(ledger.server, registry), monkeypatch.context() as patch:
            for name in ("fsync", "fdatasync"):
                patch.setattr(os, name, slow_sync, raising=False)
            for _ in range(3):
                await ledger.do(Ledger.pay)
            assert writes_within("+Inf") - 3 >= writes_within("1.0") > 0

    (directory,) = logged(caplog, "slow_write", "directory")
    assert Path(directory).is_relative_to(tmp_path)
    assert [] == logged(caplog, "slow_apply", "commands")


def test_many_different_slow_calls_do_not_flood_the_log():
    limit = _timing.WarningLimit()
    assert 10 == sum(limit.allows(f"query_{number}") for number in range(100))


@frozen
class Entry:
    amount: int

    @property
    def slow_amount(self) -> int:
        work(2.0)
        return self.amount


@define
class Journal:
    entries: Table[int, Entry] = Factory(lambda: Table({1: Entry(1)}))

    def count(self) -> int:
        return len(self.entries.where("slow_amount", 1))

    @command
    def count_range(self) -> int:
        return len(self.entries.select("slow_amount", start=0))


async def test_a_warning_says_if_the_time_went_into_an_index(tmp_path, caplog, monkeypatch):
    """The usual advice is to use an index."""
    monkeypatch.setattr(_timing, "perf_counter", lambda: NOW[0])
    monkeypatch.setattr(_timing, "_last_index_builds", deque())
    async with quorum.serve(Journal(), data_dir=tmp_path) as journal:
        await journal.read(Journal.count)
        await journal.do(Journal.count_range)

    for event in ("slow_query", "slow_apply"):
        (text,) = logged(caplog, event, "message")
        assert "went into building an index" in text
