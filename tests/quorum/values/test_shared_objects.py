"""Snapshots and arguments arrive exactly as they were, with their shared objects, or not at all."""

from __future__ import annotations

import dataclasses
from collections import OrderedDict, deque
from datetime import UTC, datetime, timedelta, tzinfo
from functools import cached_property
from typing import Any

import cbor2
import pytest
from attrs import define, field, frozen

from quorum import batteries, command
from quorum._machine.state_machine import snapshot_bytes
from quorum._objects.commands import encode
from quorum._values.shared_objects import restore_sharing, shared_paths
from quorum.lowlevel import Entries, Replicated

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


class Seasons(tzinfo):
    """A time zone with rules, as those of `zoneinfo` are."""

    def utcoffset(self, moment):
        """Return another offset in summer."""
        return moment and timedelta(hours=1 + (4 <= moment.month <= 10))

    def tzname(self, _moment):
        """Return the name."""
        return "Seasons"

    def dst(self, _moment):
        """Do not say."""


@define
class Job:
    """A mutable value."""

    done: bool = False


@define
class UrgentJob(Job):
    """A subclass, which an annotation `Job` cannot restore."""


@frozen
class Ticket:
    """An immutable value that holds a mutable one."""

    job: Job


@define
class Jobs:
    """A state with many places for one job."""

    by_name: dict[str, Job] = field(factory=dict)
    by_pair: dict[tuple[int, int], Job] = field(factory=dict)
    queue: deque[Job] = field(factory=deque)
    heap: list[tuple[int, Job]] = field(factory=list)
    tickets: list[Ticket] = field(factory=list)
    anything: Any = None

    @command
    def add(self, first: Job, others: list[Job]) -> None:
        """Queue jobs."""
        self.queue += (first, *others)

    @command
    def take(
        self,
        *,
        number: int = 0,
        counts: dict[str, int] | None = None,
        tags: set[str] | None = None,
        job: Job | None = None,
        when: datetime = NOON,
        anything: Any = None,
    ) -> None:
        """Take arguments of many types."""


@dataclasses.dataclass
class Loose:
    """A class without slots, whose objects accept attributes that are no fields."""

    items: list[int] = dataclasses.field(default_factory=list)

    def __post_init__(self):
        self.count = len(self.items)

    @cached_property
    def first(self) -> list[int]:
        """A value that is computed again when it is missing."""
        return self.items[:1]

    @command
    def nothing(self) -> None:
        """Do nothing."""


def restored(state):
    machine, other = Replicated(type(state)()), Replicated(type(state)())
    machine.state = state
    other.restore(snapshot_bytes(machine))
    return other.state


def test_an_object_in_several_places_is_restored_as_one():
    """Equal objects that were separate stay separate."""
    job = Job()
    by_pair = {(0, 0): Job(), (1, 2): job}
    jobs = restored(Jobs({"sweep": job}, by_pair, deque([job]), [(1, job)], [Ticket(job)] * 2))
    jobs.queue.popleft().done = True

    assert jobs.by_name["sweep"].done
    assert [False, True] == [paired.done for paired in jobs.by_pair.values()]
    assert [(1, Job(done=True))] == jobs.heap
    assert [Ticket(Job(done=True))] * 2 == jobs.tickets


def test_objects_are_shared_within_shared_objects():
    """The inner list is in four places."""
    inner: list[int] = []
    outer = {"one": inner, "two": inner}
    first, second = restored(Jobs(anything=[outer, outer])).anything

    assert first is second
    assert first["one"] is first["two"]


def test_a_shared_reference_in_a_field_that_a_release_lacks_is_skipped():
    """The remaining places still get one object."""
    job, copy = Job(), {"a": Job(), "c": Job()}
    restore_sharing(copy, shared_paths({"a": job, "b": job, "c": job, "d": job}))
    assert copy["a"] is copy["c"]


def test_an_object_that_contains_itself_is_refused_with_both_paths():
    """This holds for snapshots and for arguments."""
    tree: dict[Any, Any] = {}
    tree[5] = [tree]
    with pytest.raises(ValueError, match=r"`anything\[5\]\[0\]` is the same object as `anything`"):
        restored(Jobs(anything=tree))
    with pytest.raises(TypeError, match=r"is the same object as"):
        encode(Jobs.take, anything=tree)


def test_sharing_that_a_restore_would_lose_is_refused_with_both_paths(monkeypatch):
    """The snapshot is read back, and its shared objects are compared."""
    monkeypatch.setattr("quorum._objects.object_snapshot.restore_sharing", lambda *_: None)
    job = Job()
    with pytest.raises(ValueError, match=r"`queue\[0\]` and `by_name\['sweep'\]`"):
        restored(Jobs({"sweep": job}, queue=deque([job])))


@pytest.mark.parametrize("is_old", [False, True])
def test_an_object_in_several_arguments_arrives_as_copies(is_old):
    """An entry of 0.9 lists the object's places, and must still replay to the same state."""
    machine, job = Replicated(Jobs()), Job()
    name, plain = cbor2.loads(encode(Jobs.add, job, [Job(), job]))
    if is_old:
        single, several = plain
        plain[""] = [[[several, 1], [single]]]
    machine.apply(Entries(1, (1,), (0,), b"\0", (cbor2.dumps([name, plain]),)))
    first, second, third = machine.state.queue

    assert is_old == (first is third)
    assert first is not second


def test_an_attribute_that_is_not_a_field_must_survive_a_restore():
    """One that `__post_init__` computes does, and a cached property need not."""
    loose = Loose([1])
    assert [1] == loose.first
    assert 1 == restored(loose).count
    loose.count = 2
    with pytest.raises(ValueError, match="`count` would arrive as 1"):
        restored(loose)
    vars(loose).update(count=1, extra={})
    with pytest.raises(ValueError, match="`extra` would be lost"):
        restored(loose)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("counts", OrderedDict(a=1)),
        ("tags", frozenset("a")),
        ("job", UrgentJob()),
        ("when", NOON.replace(tzinfo=Seasons())),
        ("anything", (1, 2)),
        ("anything", bytearray(b"x")),
    ],
)
def test_an_argument_that_would_arrive_as_an_equal_but_other_value_is_rejected(name, value):
    """Its class, its keys and its time zone can all change what the command does."""
    with pytest.raises(TypeError, match=f"`{name}"):
        encode(Jobs.take, **{name: value})


def test_a_subclass_that_copies_itself_as_a_plain_number_is_accepted():
    """The token of a lock is such a number."""

    class Token(int):
        def __reduce__(self):
            return int, (int(self),)

    assert encode(Jobs.take, number=7) == encode(Jobs.take, number=Token(7))


def test_a_subclass_needs_no_decorator_of_its_own():
    """It has the fields of its attrs base class."""

    class Visits(batteries.Counter):
        pass

    machine = Replicated(Visits(3))
    machine.restore(machine.snapshot())
    assert Visits(3) == machine.state


def test_older_commands_do_not_share_the_default_of_an_added_argument():
    """A change of it would last only until the next restart of this server."""

    @define
    class Notes:
        tags: list[list[str]] = field(factory=list)

        @command
        def add(self, tags: list[str] = []) -> None:  # noqa: B006 - the point
            tags.append("new")
            self.tags.append(tags)

    machine = Replicated(Notes())
    call = cbor2.dumps(["add", {}])
    machine.apply(Entries(1, (1, 1), (0, 0), bytes(2), (call, call)))
    assert [["new"], ["new"]] == machine.state.tags
