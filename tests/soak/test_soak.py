"""Short lives, and the parts that judge them. Those of SQLite and the registry are in `apps/`."""

from __future__ import annotations

import sys

import pytest

from tests.soak.load import ONE_ORDER, Ledger
from tests.soak.soak import Life, random_steps
from tests.soak.steps import BEGINNINGS, LATER_STEPS, STEPS
from tests.soak.waiting import Failure

needs_linux = pytest.mark.skipif(
    sys.platform != "linux", reason="it needs SIGSTOP and many loopback addresses"
)


@pytest.mark.long
@needs_linux
def test_a_class_heals(tmp_path):
    """The leader's machine is lost with its workers, and is replaced at a new address."""
    Life("class", ["found", "replace_machine", "kill_worker"]).live(tmp_path)


def test_a_random_life_takes_each_step_before_it_repeats_one():
    """A longer life of the same seed begins like the shorter one."""
    first, *later = random_steps(7, len(LATER_STEPS))

    assert first in BEGINNINGS
    assert sorted(later) == sorted(LATER_STEPS)
    assert random_steps(7, 30)[: len(later) + 1] == [first, *later]


def test_a_failure_says_how_to_repeat_it_and_where_the_logs_are(tmp_path, monkeypatch):
    """The command ends with the step that has failed."""

    def fail(site, random):
        raise Failure

    monkeypatch.setitem(STEPS, "grow", fail)
    with pytest.raises(Failure) as caught:
        Life("class", ["grow", "kill"], seed=7).live(tmp_path)

    repetition, logs = caught.value.__notes__
    assert repetition.endswith("python -m tests.soak class --seed 7 --steps grow")
    assert str(tmp_path) in logs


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


def test_a_restore_excuses_only_the_orders_between_the_backup_and_itself():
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
