"""Which fields of a replicated object a client may query."""

import pytest
from attrs import Factory, define

import quorum
from quorum._objects.replicated_object import Replicated
from quorum._replica.queries import find_query
from quorum.errors import MachineTooOld


@define
class Reports:
    def total(self) -> int:
        return 0


@define
class Note:
    text: str = ""

    def show(self) -> str:
        return self.text


@define
class Office:
    reports: Reports = Factory(Reports)
    note: Note = Factory(Note)

    @quorum.command
    def write(self, text: str) -> None:
        self.note = Note(text)


def test_a_field_without_data_is_a_part_although_it_has_no_command():
    """A field with data and without commands stays a value, which only its owner shows."""
    machine = Replicated(Office())

    assert ("reports",) == find_query(machine, "reports.total")[0]
    with pytest.raises(MachineTooOld, match="has no method"):
        find_query(machine, "note.show")
