"""Each type in docs/reference/types.md has the same bytes under different hash seeds."""

# mypy: disable-error-code="valid-type, name-defined"

import builtins
import ipaddress
import os
import re
import subprocess
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
from typing_extensions import TypeAliasType

from quorum import command
from quorum.lowlevel import Replicated, encode

T = TypeVar("T")

ROOT = Path(__file__).parents[3]
WORDS = ["ash", "birch", "cedar", "elm", "fir", "oak", "pine", "yew"]
SETS = {word: set(WORDS) for word in WORDS}
ZONES = [None, UTC, timezone(timedelta(hours=2)), ZoneInfo("Europe/Berlin")]

Colour = Enum("Colour", "RED GREEN BLUE")
Access = Flag("Access", "READ WRITE")
Name = NewType("Name", str)
Names = TypeAliasType("Names", set[Name])


@dataclass
class Node(Generic[T]):
    value: T
    children: list["Node[T]"]


@attrs.frozen
class Group:
    names: frozenset[str]


class Model(pydantic.BaseModel):
    names: set[str] = set()
    low: int = 0
    high: int = 0


class Options(TypedDict, total=False):
    names: set[str]
    low: int
    high: int


class Pair(NamedTuple):
    names: set[str]
    size: int


ATOMS = [
    *(1, 0.5, True, "é", b"a", date(2027, 1, 1), timedelta(1), UUID(int=1), Decimal("1.10")),
    *(Fraction(1, 3), 1j, Access.READ | Access.WRITE),
]
ADDRESSES = tuple(
    parse(text)
    for parse in (ipaddress.ip_address, ipaddress.ip_network, ipaddress.ip_interface)
    for text in ("10.0.0.1", "fd00::1")
)
VALUES: dict[str, tuple[Any, Any]] = {
    **{type(atom).__name__: (type(atom), atom) for atom in (*ATOMS, *ADDRESSES)},
    "None": (int | None, None),
    "enum": (set[Colour], set(Colour)),
    "Literal": (set[Literal["a", "b", "c"]], set("abc")),
    "list": (list[set[str]], [set(WORDS)]),
    "tuple": (tuple[set[str], int], (set(WORDS), 1)),
    "dict": (dict[frozenset[str], int], {frozenset(WORDS): 1}),
    "set": (set, set(WORDS)),
    "frozenset": (frozenset[frozenset[str]], frozenset(map(frozenset, WORDS))),
    "deque": (deque[set[str]], deque([set(WORDS)], maxlen=2)),
    "defaultdict": (defaultdict[str, set[str]], defaultdict(lambda: set(WORDS), SETS)),
    "OrderedDict": (OrderedDict[str, set[str]], OrderedDict(SETS)),
    "Counter": (Counter[str], Counter(WORDS)),
    "TypedDict": (Options, Options(names=set(WORDS), low=1, high=2)),
    "NamedTuple": (Pair, Pair(set(WORDS), 1)),
    "Mapping": (Mapping[str, set[str]], SETS),
    "Sequence": (Sequence[set[str]], (set(WORDS),)),
    "datetime": (list[datetime], [datetime(2027, 1, 1, tzinfo=zone) for zone in ZONES]),
    "time": (list[time], [time(4, tzinfo=zone) for zone in ZONES]),
    "Path": (set[Path], set(map(Path, WORDS))),
    "re.Pattern": (re.Pattern, re.compile("a+")),
    "attrs": (set[Group], {Group(frozenset(word)) for word in WORDS}),
    "dataclass": (Node[set[str]], Node(set(WORDS), [Node(set(WORDS), [])])),
    "pydantic": (Model, Model(names=set(WORDS), low=1, high=2)),
    "union": (set[str | Colour | Group], {*WORDS, *Colour, Group(frozenset(WORDS))}),
    "NewType": (set[Name], set(WORDS)),
    "type": (Names, set(WORDS)),
    "Any": (Any, {"words": WORDS, "day": date(2027, 1, 1)}),
}
if frozendict := getattr(builtins, "frozendict", None):
    VALUES["frozendict"] = frozendict[str, set[str]], frozendict(SETS)


def encodings(kind: Any, value: Any) -> list[Any]:
    """Return the bytes of a value in a call, a snapshot and a digest."""

    @dataclass
    class Keeper:
        kept: kind

        @command
        def keep(self, item: kind) -> None:
            self.kept = item

    machine = Replicated(Keeper(value))
    return [encode(Keeper.keep, value), machine.snapshot(), machine.state_digest()]


def test_each_documented_type_has_a_value():
    table = re.findall(r"^\|.*", (ROOT / "docs/reference/types.md").read_text(), re.MULTILINE)
    documented = set(re.findall(r"`(.+?)`", "".join(table)))
    assert documented - VALUES.keys() <= {"maxlen", "ZoneInfo", "ipaddress", "frozendict"}


def test_the_bytes_do_not_depend_on_the_hash_seed():
    (order, *lines), (other_order, *other_lines) = (
        subprocess.check_output(
            [sys.executable, __file__], env=os.environ | {"PYTHONHASHSEED": seed}
        ).splitlines()
        for seed in "12"
    )
    assert order != other_order
    assert len(VALUES) == len(lines)
    assert lines == other_lines


if __name__ == "__main__":
    print(set(WORDS))
    for name, example in VALUES.items():
        print(name, encodings(*example))
