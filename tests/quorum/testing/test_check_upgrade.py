"""`check_upgrade` accepts the documented changes of a class, and names all others."""

from __future__ import annotations

from enum import Enum
from itertools import count
from typing import Any

import pytest
from attrs import Factory, define, field, make_class

from quorum import command, former_fields, migration
from quorum.batteries import Lock
from quorum.errors import MachineFailed
from quorum.lowlevel import encode
from quorum.testing import check_upgrade

NUMBERS = count()
Kind = Enum("Kind", {"FAST": 1})
NewKind = Enum("NewKind", {"FAST": 1, "SLOW": 2})


@define
class Job:
    name: str = ""


@define
class NewJob:
    name: str = ""
    priority: int = 0


@define
class RenamedJob:
    title: str = ""


def add(self, number: int, times: int = 1) -> int:
    self.total += number * times
    return int(self.total)


def release(method: Any = add, marks: Any = None, more: Any = None, **fields: Any) -> type:
    """Return a class with the command `add`; a field is a type and a default, or None."""
    fields = {"total": (int, 0), "job": (Job, Job()), "kind": (Kind, Kind.FAST)} | fields
    present = {name: value for name, value in fields.items() if value}
    copy = type(method)(method.__code__, method.__globals__, "add", method.__defaults__)
    copy.__annotations__ = method.__annotations__
    body = {"add": command(**marks or {})(copy), **(more or {})}
    body["__annotations__"] = {name: kind for name, (kind, _) in present.items()}
    defaults = {name: field(default=default) for name, (_, default) in present.items()}
    return make_class(f"Release{next(NUMBERS)}", defaults, class_body=body)


def with_fee(self, number: int, times: int = 1, fee: int = 0) -> int:
    return add(self, number + fee, times)


def with_other_default(self, number: int, times: int = 2) -> int:
    return add(self, number, times)


def without_times(self, number: int) -> int:
    return add(self, number)


def doubling(self, number: int, times: int = 1) -> int:
    return add(self, number, 2 * times)


def counting(self, number: int, times: int = 1) -> int:
    self.calls += 1
    return add(self, number, times)


def reset(**marks: Any) -> dict[str, Any]:
    def reset(self) -> None:
        self.total = 0

    return {"reset": command(**marks)(reset)}


Old = release()
CALLS = [encode(Old.add, 2)]  # type: ignore[attr-defined]


@pytest.mark.long
@pytest.mark.parametrize(
    "new",
    [
        Old,
        release(paused=(bool, False)),
        release(job=(NewJob, NewJob())),
        release(marks={"changed": 2}, kind=(NewKind, NewKind.FAST)),
        release(marks={"changed": 2}, job=(Job | None, Job())),
        release(with_fee, {"added": {"fee": 2}}),
        release(more=reset(since=2)),
        release(more=reset()),
        release(with_fee),
        release(with_other_default),
        release(total=(int, 1)),
        former_fields(job="task")(release(job=None, task=(Job, Job()))),
        former_fields(kind=None)(release(kind=None)),
        release(kind=(NewKind, NewKind.FAST)),
        release(more={"begin": migration(2)(lambda _: None)}, lock=(Lock, Factory(Lock))),
        release(more={"clear": migration(2)(lambda self: setattr(self, "total", 0))}),
    ],
)
def test_documented_class_changes_pass_the_upgrade_check(new):
    """They are those of the table in `docs/raft/changing-your-class.md`."""
    check_upgrade(Old, new, CALLS)


@pytest.mark.parametrize(
    ("new", "words"),
    [
        (release(job=None), "`job` in the state was removed or renamed"),
        (release(job=(RenamedJob, RenamedJob())), "`job.name` in the state was removed"),
        (release(total=(str, "")), "`total` in the state has another type"),
        (release(marks={"name": "plus"}), "the command `add` was removed"),
        (release(without_times), "`times` in the arguments of `add` was removed"),
        (release(doubling), "has another result or effect"),
        (release(counting, calls=(int, 0)), "has another result or effect"),
        (release(counting, {"changed": 2}, calls=(int, 0)), "could not read `calls` = 1"),
        (
            release(more={"fail": migration(2)(lambda self: setattr(self, "total", 1 // 0))}),
            "ZeroDivisionError",
        ),
    ],
)
def test_incompatible_class_changes_are_reported(new, words):
    """Each error says what to do."""
    with pytest.raises(MachineFailed, match=words):
        check_upgrade(Old, new, CALLS)


def test_a_version_cannot_be_used_twice():
    """A migration to a version that is active would never run."""
    second = release(marks={"changed": 2})
    with pytest.raises(MachineFailed, match=r"@migration\(3\)"):
        check_upgrade(second, release(more={"late": migration(2)(lambda _: None)}))
    with pytest.raises(MachineFailed, match="the version is lower"):
        check_upgrade(second, Old)
