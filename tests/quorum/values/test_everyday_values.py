"""A `defaultdict`, a bounded `deque`, a `StrEnum` and times arrive, and survive a snapshot."""

# mypy: disable-error-code="valid-type"
# No `from __future__ import annotations`: the annotations name classes that are arguments here.

from collections import defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta
from enum import IntEnum, StrEnum
from typing import Any, Optional
from zoneinfo import ZoneInfo

import pytest
from attrs import Factory, define

from quorum import command
from quorum._machine.state_machine import result_or_raise
from quorum._objects.commands import command_of
from quorum.batteries import Dict
from quorum.lowlevel import Replicated
from quorum.testing import open_cluster
from tests.quorum.objects.test_replicated_object import log

BERLIN = ZoneInfo("Europe/Berlin")
NOON = datetime(2026, 7, 1, 12, tzinfo=UTC)
TIMES = [NOON, NOON.astimezone(BERLIN), NOON.replace(tzinfo=None), date(2026, 7, 1), timedelta(3)]

Job = StrEnum("Job", "REPORTS")
Size = IntEnum("Size", "SMALL")


@define
class Account:
    balance: int = 0


VALUES = {
    "a defaultdict": (defaultdict[str, list[str]], defaultdict(list, a=["b"])),
    "a defaultdict for a dict": (dict[str, int], defaultdict(int, a=1)),
    "a defaultdict of records": (defaultdict[str, Account], defaultdict(Account, a=Account(1))),
    "a defaultdict with a lambda": (defaultdict[str, int], defaultdict(lambda: 10, a=1)),
    "a bare defaultdict": (defaultdict, defaultdict(list, a=[1])),
    "nested defaultdicts": (dict[str, dict[str, int]], defaultdict(lambda: defaultdict(int))),
    "bounded deques": (defaultdict[str, deque[int]], defaultdict(lambda: deque(maxlen=2))),
    "a bounded deque": (deque[Account], deque([Account(1)], maxlen=2)),
    "a bare deque": (deque, deque([NOON], maxlen=2)),
    "an optional deque": (Optional[deque[int]], deque([1], maxlen=2)),  # noqa: UP045
    "a deque in a union": (deque[int] | str, deque([1], maxlen=2)),
    "a zone": (datetime, NOON.astimezone(BERLIN)),
    "a zone without an offset": (datetime, datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/London"))),
    "a repeated hour": (datetime, datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)),
    "a time of day in a zone": (time, time(4, tzinfo=BERLIN)),
    "a time for Any": (Any, NOON),
    "times inside Any": (Any, {"due": [*TIMES, time(4)]}),
    "times in a dict of Any": (dict[str, Any], {"due": NOON, "more": TIMES}),
    "times in a bare dict": (dict, {"due": NOON}),
    "times in a list of Any": (list[Any], TIMES),
    "times in a bare list": (list, TIMES),
    "times in a tuple of Any": (tuple[Any, ...], tuple(TIMES)),
}
values = pytest.mark.parametrize(("kind", "value"), VALUES.values(), ids=VALUES)


def behaviour(value: Any) -> Any:
    """Return what tells equal values apart."""
    if isinstance(value, defaultdict):
        assert value.default_factory is not None
        return dict(value), behaviour(value.default_factory())
    return repr(value)


@values
def test_a_value_round_trips_as_argument_result_and_field(kind, value):
    """It behaves alike at the caller, and after a snapshot."""

    @define
    class Keeper:
        kept: list[kind] = Factory(list)

        @command
        def keep(self, item: kind) -> kind:
            self.kept.append(item)
            return item

    machine, keep = Replicated(Keeper()), command_of(Keeper.keep)
    (result,) = machine.apply(log(machine.encode_call((), keep, [value], {})))
    machine.restore(machine.snapshot())
    assert behaviour(value) == behaviour(keep.client_result(result_or_raise(result)))
    assert behaviour(value) == behaviour(machine.state.kept[0])


async def test_an_enum_member_is_accepted_as_its_string_or_number(autojump_clock):
    """It arrives as the plain value, which equals it."""
    async with open_cluster(Dict[str, int], names=["a"]) as cluster:
        await cluster.replicas["a"].do(Dict.put, Job.REPORTS, Size.SMALL)
        assert 1 == await cluster.replicas["a"].read(Dict.get, Job.REPORTS)


async def test_a_query_adds_no_key_to_a_defaultdict(autojump_clock):
    """Only the server that has answered would have it."""

    @define
    class Visits:
        pages: defaultdict[str, dict[str, int]] = Factory(
            lambda: defaultdict(lambda: defaultdict(int))
        )

        @command
        def visit(self, page: str, user: str) -> None:
            self.pages[page][user] += 1

    async with open_cluster(Visits, names=["a"]) as cluster:
        for count in (1, 2):  # the second time with an object from a snapshot
            visits = cluster.replicas["a"]
            await visits.do(Visits.visit, "home", "ann")
            assert 0 == await visits.read(lambda it: it.pages["x"]["y"] + it.pages["home"]["bob"])
            assert {"home": {"ann": count}} == await visits.read(lambda it: it.pages)
            await visits.server.take_snapshot()
            await cluster.stop("a")
            await cluster.start("a")
