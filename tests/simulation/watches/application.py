"""Generates a registry from a key type, a row type and a query, and models it with plain dicts.

Keys and rows are made from numbers, so the model needs neither the library's order nor its copies.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import date
from decimal import Decimal
from typing import Any, Generic, TypeVar

from attrs import Factory, define
from hypothesis import strategies as st

from catalog import BaseRegistry
from quorum import command
from quorum.batteries import Table

T = TypeVar("T")

Changes = dict[int, int | None]
"""The new version of each row by the number of its key. None deletes the row."""

GROUP = 4
"""The number of keys that share a prefix."""


@dataclass(frozen=True)
class Seat:
    row: int
    number: int


@dataclass(frozen=True)
class Box(Generic[T]):
    content: T


@dataclass(frozen=True)
class Stamped:
    revision: int = field(compare=False)


@dataclass(frozen=True)
class Event:
    number: int


@dataclass(frozen=True)
class Meeting(Event):
    guests: list[int]


@dataclass
class Page(Generic[T]):
    rows: T
    notes: list[str]


@dataclass(frozen=True)
class Kind:
    """A type, and a function that makes its value for a number."""

    annotation: Any
    make: Callable[[int], Any] = field(repr=False)


def generic(origin: Any, *arguments: Any) -> Any:
    return origin[arguments]


KEYS: dict[str, tuple[Kind, dict[str, Any]]] = {
    "int": (Kind(int, int), {"stop": GROUP}),
    "date": (Kind(date, lambda n: date.fromordinal(n + 1)), {"stop": date(1, 1, GROUP + 1)}),
    "str": (Kind(str, lambda n: f"{n // GROUP:05}/{n % GROUP}"), {"prefix": "00000/"}),
    "tuple": (Kind(tuple[int, int], lambda n: divmod(n, GROUP)), {"prefix": (0,)}),
    "record": (Kind(Seat, lambda n: Seat(*divmod(n, GROUP))), {"prefix": (0,)}),
}
"""Keys that sort like their numbers, each with the bounds that select the first `GROUP`."""

LEAVES = [
    Kind(int, int),
    Kind(str, str),
    Kind(set[int], lambda n: {n, -1}),
    Kind(Event, lambda n: Meeting(n, [n, n]) if n % 2 else Event(n)),
    # `==` sees no difference between the versions of these.
    Kind(Stamped, Stamped),
    Kind(Decimal, lambda n: Decimal("1." + "0" * n)),
    Kind(int | float | bool, lambda n: (1, 1.0, True)[n % 3]),
]


def containers_of(item: Kind) -> st.SearchStrategy[Kind]:
    inner, make = item.annotation, item.make
    return st.sampled_from(
        [
            Kind(generic(list, inner), lambda n: [make(n), make(0)]),
            Kind(generic(tuple, inner, ...), lambda n: (make(n),)),
            Kind(generic(dict, str, inner), lambda n: {"b": make(n), "a": make(0)}),
            Kind(generic(Box, inner), lambda n: Box(make(n))),
        ]
    )


_LEAVES = st.sampled_from(LEAVES)
ROWS = _LEAVES | (_LEAVES | _LEAVES.flatmap(containers_of)).flatmap(containers_of)

SOURCES = ("table", "selection", "dict")
"""A query reads the whole table, its first keys, or a dict whose rows commands edit in place."""

SHAPES: dict[str, tuple[Callable[[Any, Any], Any], Callable[[Any], Any]]] = {
    "mapping": (lambda k, v: generic(Mapping, k, v), lambda rows: rows),
    "dict": (lambda k, v: generic(dict, k, v), lambda rows: dict(rows.items())),
    "list": (lambda _, v: generic(list, v), lambda rows: list(rows.values())),
    "reversed": (lambda _, v: generic(tuple, v, ...), lambda rows: (*rows.values(),)[::-1]),
    "pairs": (lambda k, v: generic(list, generic(tuple, k, v)), lambda rows: list(rows.items())),
    "first": (lambda _, v: v | None, lambda rows: next(iter(rows.values()), None)),
}
"""The result's annotation for a key type and a row type, and the result for a mapping of rows."""

FRAMES: dict[str, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
    "bare": (lambda inner: inner, lambda result: result),
    "box": (lambda inner: generic(Box, inner), Box),
    "page": (lambda inner: generic(Page, inner), lambda result: Page(result, ["a", "b"])),
    "list": (lambda inner: generic(list, inner), lambda result: [result]),
}
"""The same for what a query wraps around that result."""


@dataclass(frozen=True)
class Design:
    """The types and the query of a registry."""

    key: str
    row: Kind
    source: str
    shape: str
    frame: str

    def is_supported(self) -> bool:
        """A subclass breaks its annotation. A `dict` tolerates that, but a `Mapping` may refuse."""
        return not (self.shape == "mapping" and "Event" in str(self.row.annotation))

    def result(self, rows: Mapping[Any, Any]) -> Any:
        return FRAMES[self.frame][1](SHAPES[self.shape][1](rows))


DESIGNS = st.builds(
    Design,
    st.sampled_from(list(KEYS)),
    ROWS,
    *(st.sampled_from(list(choices)) for choices in (SOURCES, SHAPES, FRAMES)),
)


def registry_for(design: Design) -> Any:
    """Return a replicated class with the commands `write` and `edit`, and the query `result`."""
    (key, bounds), row = KEYS[design.key], design.row
    types, is_dict = (key.annotation, row.annotation), design.source == "dict"
    container: Any = dict if is_dict else Table
    rows_type: Any = container[types]
    result_type: Any = FRAMES[design.frame][0](SHAPES[design.shape][0](*types))

    @define
    class Generated(BaseRegistry):
        rows: rows_type = Factory(container)

        @command
        def write(self, changes: Changes) -> None:
            put = self.rows.__setitem__ if is_dict else self.rows.put
            for number, version in changes.items():
                if version is not None:
                    put(key.make(number), row.make(version))
                elif key.make(number) in self.rows:
                    self.rows.pop(key.make(number))

        @command
        def edit(self, number: int) -> None:
            mutate(self.rows.get(key.make(number)))

        def result(self) -> result_type:
            if design.source == "selection":
                return design.result(self.rows.select(**bounds).page())
            return design.result(self.rows)

    return Generated


class Model:
    """What the query of `registry_for` must return."""

    def __init__(self, design: Design) -> None:
        self._design = design
        self._rows: dict[int, Any] = {}
        self.history = [self._result()]
        """The described result after each command."""

    def write(self, changes: Changes) -> None:
        for number, version in changes.items():
            if version is None:
                self._rows.pop(number, None)
            else:
                self._rows[number] = self._design.row.make(version)
        self.history.append(self._result())

    def edit(self, number: int) -> None:
        if self._design.source == "dict":  # the rows of a table are read-only
            mutate(self._rows.get(number))
        self.history.append(self._result())

    def _result(self) -> str:
        design, key = self._design, KEYS[self._design.key][0]
        numbers = list(self._rows) if design.source == "dict" else sorted(self._rows)
        if design.source == "selection":
            numbers = [number for number in numbers if number < GROUP]
        return describe(design.result({key.make(number): self._rows[number] for number in numbers}))


def describe(value: Any) -> str:
    """Return all that a caller can see of a value, except whether its containers are read-only."""
    if isinstance(value, Mapping):
        name, parts = "mapping", list[Any](value.items())
    elif isinstance(value, set):
        name, parts = "set", sorted(value)
    elif isinstance(value, list | tuple):
        name, parts = "list" if isinstance(value, list) else "", list(value)
    elif is_dataclass(value):
        name, parts = type(value).__name__, [getattr(value, field.name) for field in fields(value)]
    else:
        return repr(value)
    return f"{name}({', '.join(map(describe, parts))})"


def mutate(value: Any) -> None:
    """Remove something from each container in a value, unless the container refuses."""
    parts: list[Any] = []
    if is_dataclass(value):
        parts = [getattr(value, field.name) for field in fields(value)]
    elif isinstance(value, Mapping | list | tuple):
        parts = list(value.values() if isinstance(value, Mapping) else value)
    for part in parts:
        mutate(part)
    with suppress(TypeError):
        if isinstance(value, set):
            value.clear()
        elif isinstance(value, list) and value:
            value.pop()
        elif isinstance(value, dict | Table) and value:
            value.pop(next(iter(value)))
