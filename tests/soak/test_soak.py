"""Short soak tests, and tests of their checks. See `apps/` for SQLite and the registry."""

from __future__ import annotations

import os
import sys

import psutil
import pytest

from tests.soak.load import ONE_ORDER, Ledger
from tests.soak.soak import SoakTest, random_steps
from tests.soak.steps import FIRST_STEPS, LATER_STEPS, STEPS
from tests.soak.waiting import Failure

needs_linux = pytest.mark.skipif(
    sys.platform != "linux", reason="it needs SIGSTOP and many loopback addresses"
)


@pytest.mark.long
@needs_linux
def test_a_replicated_class_recovers_in_a_soak_test(tmp_path):
    """The leader's machine is lost with its workers, and is replaced at a new address."""
    SoakTest("class", ["bootstrap", "replace_machine", "kill_worker"]).run(tmp_path)


def test_a_random_soak_test_takes_each_step_before_it_repeats_one():
    """A longer soak test of the same seed begins like the shorter one."""
    first, *later = random_steps(7, len(LATER_STEPS))

    assert first in FIRST_STEPS
    assert sorted(later) == sorted(LATER_STEPS)
    assert random_steps(7, 30)[: len(later) + 1] == [first, *later]


def test_a_failure_says_how_to_repeat_it_and_where_the_logs_are(tmp_path, monkeypatch):
    """The command ends with the step that has failed."""

    def fail(site, random):
        raise Failure

    monkeypatch.setitem(STEPS, "grow", fail)
    with pytest.raises(Failure) as caught:
        SoakTest("class", ["grow", "kill"], seed=7).run(tmp_path)

    repetition, logs = caught.value.__notes__
    assert repetition.endswith("python -m tests.soak class --seed 7 --steps grow")
    assert str(tmp_path) in logs


def test_a_busy_soak_test_has_a_process_for_each_core_until_it_ends(tmp_path, monkeypatch):
    earlier, started = set(psutil.Process().children()), set()

    def fail(site, random):
        started.update(set(psutil.Process().children()) - earlier)
        raise Failure

    monkeypatch.setitem(STEPS, "grow", fail)
    with pytest.raises(Failure, match="--steps grow --busy"):
        SoakTest("class", ["grow"], busy=True).run(tmp_path)

    assert len(started) == os.cpu_count()
    assert not any(process.is_running() for process in started)


def test_the_ledger_notices_lost_changed_and_invented_orders():
    """An order without an answer may be stored or not."""
    ledger = Ledger()
    acknowledged, unanswered = ledger.new_orders(ONE_ORDER), ledger.new_orders(ONE_ORDER)
    ledger.acknowledge(acknowledged)

    ledger.audit(acknowledged)
    ledger.audit(acknowledged | unanswered)
    for stored in (unanswered, dict.fromkeys(acknowledged, "changed"), acknowledged | {"new": ""}):
        with pytest.raises(Failure):
            ledger.audit(stored)


def test_a_restore_may_lose_only_the_orders_after_the_backup():
    """The order that it is meant to undo must be gone."""
    ledger = Ledger()
    saved, unsaved, undone = (ledger.new_orders(ONE_ORDER) for _ in range(3))
    ledger.acknowledge(saved | unsaved | undone)
    ledger.forbid(undone)
    ledger.allow_loss(but_keep=set(saved))
    ledger.acknowledge(later := ledger.new_orders(ONE_ORDER))

    ledger.audit(saved | later)
    for stored in (saved, later, saved | later | undone):
        with pytest.raises(Failure):
            ledger.audit(stored)
