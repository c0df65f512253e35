"""Random values of any attrs class: accepted by its validators, and close to their limits.

The generator reads the fields of a class and tries values from the largest down. So a new method,
a new field or another limit needs no change here.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from functools import cache
from random import Random
from types import NoneType, UnionType
from typing import Any, TypeVar, Union, get_args, get_origin, get_type_hints

import attrs

__all__ = ["Extremes", "Impossible"]

T = TypeVar("T")

ATTEMPTS_MAX = 200
LENGTHS = (10_000, 8192, 4096, 1024, 960, 512, 128, 64, 16, 1, 0)
"""Lengths of strings, longest first."""
CHARACTERS = ("x", "Ü", "\U0001f600", " ", "a.", '"', "$", "/")
NAMES = ("a", "b", "web", "serfHealth", "consul", "service:a", "service:web:1")
"""Used for every kind of name, so that requests often concern the same things."""
SPECIAL = (
    "http://127.0.0.1:1/",
    '{"key_prefix": {"": {"policy": "read"}}}',
    *(f"{number}1111111-1111-1111-1111-111111111111" for number in range(3)),
)
"""For fields that accept no ordinary text."""
NUMBERS = (2**64 - 1, 2**63 - 1, 2**31, 65535, 1000, 128, 64, 7, 1, 0, -1)
SECONDS = (1e300, 366 * 86400.0, 86400.0, 60.0, 1e-9, 0.0, -1.0)
SIZES = (600_000, 524_288, 100, 1, 0)
"""Sizes of bytes values, largest first."""
LARGE_SHARE = 0.02
"""Share of bytes values and long collections that are as large as permitted."""


class Impossible(Exception):
    """No value of a class was accepted: the class needs a case of its own here."""


class Extremes:
    """Draws values; equal seeds give equal values."""

    def __init__(self, random: Random, names: tuple[str, ...] = NAMES) -> None:
        self._random = random
        self._names = names

    def draw(self, kind: Any) -> Any:
        """Return a value of a type.

        Raises:
            Impossible: the type's constructor accepted none of many values.

        """
        if attrs.has(kind):
            return self._instance(kind)
        return self._random.choice(self._candidates(kind))

    def _instance(self, kind: Any) -> Any:
        error: Exception | None = None
        for _ in range(ATTEMPTS_MAX):
            try:
                return kind(**{field.alias or "": self._field(field) for field in _fields(kind)})
            except (TypeError, ValueError) as problem:
                error = problem
        raise Impossible(f"{kind.__name__}: {error}") from error

    def _field(self, field: attrs.Attribute[Any]) -> Any:
        """Return a value that the validator of this field accepts, as far as it can tell alone."""
        if field.default is not attrs.NOTHING and self._random.random() < 0.3:
            default: Any = field.default
            if not hasattr(default, "factory"):
                return default
            if not default.takes_self:
                return default.factory()
        candidates = [*getattr(field.validator, "options", ())] or self._candidates(field.type)
        start = self._random.randrange(len(candidates))
        for value in (*candidates[start:], *candidates[:start]):
            if _accepts(field, value):
                return value
        if field.type is str:
            special = [text for text in SPECIAL if _accepts(field, text)]
            return self._random.choice(special or candidates)
        return candidates[start]

    def _candidates(self, kind: Any) -> list[Any]:
        """Return values of a type, the largest first."""
        random, origin, arguments = self._random, get_origin(kind), get_args(kind)
        if kind is str:
            if random.random() < 0.7:
                return [random.choice(self._names), *self._names]
            character = random.choice(CHARACTERS)
            return [(character * length)[:length] for length in LENGTHS]
        if kind is bytes:
            sizes = SIZES if random.random() < LARGE_SHARE else SIZES[2:]
            return [random.randbytes(1) * size for size in sizes]
        if kind is bool:
            return random.sample((True, False), 2)
        if kind is int:
            return [*NUMBERS]
        if kind is float:
            return [*SECONDS]
        if kind is NoneType:
            return [None]
        if isinstance(kind, type) and issubclass(kind, enum.Enum):
            return random.sample(list(kind), len(kind))
        if origin in (Union, UnionType):
            return self._candidates(random.choice(arguments))
        if origin is tuple:
            if arguments[-1:] != (...,):
                return [tuple(map(self.draw, arguments))]
            longest = 130 if random.random() < LARGE_SHARE else 3
            lengths = sorted({longest, random.randint(0, 3), 1, 0}, reverse=True)
            values = [self.draw(arguments[0]) for _ in range(lengths[0])]
            return [tuple(values[:length]) for length in lengths]
        if origin is list:
            return [list(values) for values in self._candidates(tuple[arguments[0], ...])]  # type: ignore[valid-type]
        if isinstance(kind, type) and issubclass(kind, tuple):  # a named tuple
            return [kind(*map(self.draw, get_type_hints(kind).values()))]
        if origin in (Mapping, dict):
            pairs = [(f"{self.draw(str)[:100]}{n}", self.draw(arguments[1])) for n in range(3)]
            return [dict(pairs[:length]) for length in (3, 1, 0)]
        if not attrs.has(kind):
            raise Impossible(f"there is no case for the type {kind}")
        return [self._instance(kind)]


@cache
def _fields(kind: Any) -> tuple[attrs.Attribute[Any], ...]:
    return tuple(field for field in attrs.fields(attrs.resolve_types(kind)) if field.init)


def _accepts(field: attrs.Attribute[Any], value: Any) -> bool:
    converter: Any = field.converter
    try:
        if converter is not None:
            value = converter(value)
        if field.validator is not None:
            field.validator(None, field, value)
    except (TypeError, ValueError):
        return False
    except AttributeError:
        return True  # it compares several fields: the constructor decides
    return True
