"""Tables behave as in 0.6 until the library version rises, and a dict can become a table."""

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pytest

from quorum import command
from quorum._objects.listeners import Listener
from quorum._objects.object_snapshot import plain_fields
from quorum._objects.topics import EVERYTHING, noting_reads
from quorum.batteries import Table
from quorum.errors import MachineTooOld
from quorum.lowlevel import encode
from quorum.testing import check_upgrade
from tests.quorum.batteries.tables import Machine
from tests.quorum.batteries.test_table_rules import App, Colour, Job, Mutable, Status, put, run
from tests.quorum.objects.test_replicated_object import log


def old_machine(*keys):
    machine = Machine(App(), as_in_0_6=True)
    for key in keys:
        assert "" == put(machine, key, Job(labels={"site": "east"}))
    return machine


def move(app):
    app.jobs[1].labels["site"] = "west"


def test_digests_keep_the_insertion_order_until_the_switch():
    """Reads, snapshots and restarts do not disturb that order."""
    one, other = old_machine(1, 2, 3), old_machine(3, 1, 2)
    digest = other.state_digest()
    assert [1, 2, 3] == list(other.state.jobs)
    assert [3, 1, 2] == list(plain_fields(other.snapshot())["jobs"]["_rows"])
    assert one.state_digest() != digest == other.restarted().state_digest()
    one.switch()
    other.switch()
    assert one.state_digest() == other.state_digest()


@pytest.mark.parametrize(
    "script",
    [
        move,
        lambda app: app.jobs.put("a", Job()),
        lambda app: app.jobs.put(2, Job(extra=print)),
        lambda app: app.carts.where("misspelt", 1),
    ],
    ids=["edit", "key", "row", "attribute"],
)
@pytest.mark.parametrize("restart", ["never", "before", "after"])
def test_a_command_is_refused_only_after_the_switch(script, restart):
    """Rows that were stored earlier become read-only at that entry, on each server alike."""
    assert "" == run(old_machine(1), script)
    machine = old_machine(1).restarted() if restart == "before" else old_machine(1)
    machine.switch()
    assert run(machine.restarted() if restart == "after" else machine, script)


@pytest.mark.parametrize(
    ("script", "old", "new"),
    [
        (lambda app: next(reversed(Table({0: "a"}))), "a", "0"),
        (lambda app: app.carts == {}, "False", "True"),
        (lambda app: len(Table({1: Job(extra=["a"])}).where("extra", "a")), "TypeError", "1"),
        (lambda app: len(Table(dict.fromkeys(Colour, 1)).scan()), "TypeError", "2"),
    ],
)
def test_a_command_has_its_former_result_until_the_switch(script, old, new):
    """Even a mistake must have the same effect as on the servers of 0.6."""
    for machine, expected in ((old_machine(), old), (Machine(App()), new)):
        error = run(machine, lambda app: setattr(app, "note", str(script(app))))
        assert expected == (error.partition(":")[0] or machine.state.note)


def test_a_replaced_table_is_not_restored_before_the_switch():
    """The servers of 0.6 lose it too."""

    def fail(app):
        app.jobs = Table()
        raise ValueError

    machine = old_machine(1)
    assert run(machine, fail)
    assert not machine.state.jobs


def test_enums_and_folds_are_encoded_as_before_until_the_switch():
    """A server of 0.6 would restore and hash them in this way."""
    machine, other = old_machine(), old_machine()
    put(machine, 1, Job(Status.NEW))
    assert type(machine.restarted().state.jobs[1].status) is str
    for fold, each in enumerate((machine, other)):
        put(each, 1, Job(extra=datetime(2027, 10, 31, 2, 30, fold=fold)))  # noqa: DTZ001
    assert machine.state_digest() == other.state_digest()
    row = Job(extra=datetime(2027, 10, 31, 2, 30, fold=1))  # noqa: DTZ001
    with pytest.raises(TypeError, match="fold=1"):
        machine.encode_call(("jobs",), machine.find(("jobs",), Table.put), (1, row), {})


def test_unsortable_keys_of_0_6_load_and_can_be_removed():
    """Until then the table takes writes, and the replicas agree."""
    machine, other = old_machine(1, "a", 2), old_machine(2, "a", 1).restarted()
    for each in (machine, other):
        each.switch()
        assert "" == put(each, 3, Job())
    assert machine.state_digest() == other.restarted().state_digest()
    assert "remove the odd ones with `pop`" in run(machine, lambda app: list(app.jobs))
    run(machine, lambda app: app.jobs.pop("a"))
    assert [1, 2, 3] == list(machine.state.jobs)
    assert put(machine, "a", Job())


def test_a_mutable_row_of_0_6_loads():
    """It can be replaced later."""
    machine = old_machine()
    put(machine, 1, Job(extra=Mutable("a")))
    machine.switch()
    assert Mutable("a") == machine.restarted().state.jobs[1].extra


def test_watches_run_again_at_the_switch():
    """It drops the indexes, without which no write would wake them."""
    machine = old_machine(1)
    machine.listeners.add(listener := Listener((), App.run, machine.state))
    machine.switch()
    assert EVERYTHING in listener.changed


def test_a_watch_wakes_after_its_index_has_failed():
    """Any write may remove the row that is to blame."""
    table: Table[int, Any] = Table({1: "no such attribute"})
    with noting_reads() as scanned:
        table.scan()
    with noting_reads() as topics, pytest.raises(AttributeError):
        table.where("status", "")
    assert scanned <= topics


# From a dict to a table.


@dataclass
class WithDict:
    jobs: dict[int, Job] = field(default_factory=dict)
    others: Table[int, Job] = field(default_factory=Table)

    @command
    def add(self, key: int) -> None:
        self.jobs[key] = Job(labels={"site": "east"})
        self.others.put(key, Job())


@dataclass
class WithTable:
    jobs: Table[int, Job] = field(default_factory=Table)
    others: Table[int, Job] = field(default_factory=Table)

    @command
    def add(self, key: int) -> None:
        self.jobs.put(key, Job(labels={"site": "east"}))
        self.others.put(key, Job())


def test_a_stored_dict_becomes_a_table_by_its_annotation():
    """During the rollout both releases have equal digests, and read each other's snapshots."""
    old = Machine(WithDict())
    old.do(WithDict.add, 3)
    new = old.restarted(WithTable)
    for machine in (old, new):
        machine.do(WithDict.add, 1)

    assert old.state_digest() == new.state_digest()
    assert [3, 1] == list(new.restarted(WithDict).state.jobs)
    new.apply(log(new.encode_schema()))
    table = new.restarted().state.jobs
    assert [1, 3] == list(table.where("status", ""))
    with pytest.raises(TypeError, match="read-only"):
        table[3].labels.clear()


def test_a_dict_with_none_does_not_become_a_table():
    """The table would lose that key."""

    @dataclass
    class WithNone(WithDict):
        jobs: dict[int, Any] = field(default_factory=lambda: {1: None})

    old = Machine(WithNone())
    with pytest.raises(MachineTooOld, match="`jobs` = None"):
        old.restarted(WithTable)


def test_check_upgrade_accepts_a_dict_that_becomes_a_table():
    """It runs the commands in both releases."""
    check_upgrade(WithDict, WithTable, [encode(WithDict.add, key) for key in (3, 1)])
