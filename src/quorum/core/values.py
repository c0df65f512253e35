"""The class decorators for the core's many small classes. They make attrs classes, sooner.

attrs compiles `__repr__`, `__eq__` and `__hash__` anew for each class, which is half of the time
that importing the core would take. These classes get equivalent methods that need no compiler.

An instance of a `frozen` class takes three times as long to create as a mutable one. The messages,
events and effects of every round are therefore a `value`, which is frozen for type checkers only.
"""

from __future__ import annotations

from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import attrs

__all__ = ["define", "frozen", "value"]


def _make(plain: type, *, hashable: bool, **options: Any) -> type:
    kind: Any = attrs.define(plain, repr=False, eq=False, **options)
    names = [each.name for each in attrs.fields(kind) if each.eq]
    compared = attrgetter("__class__.__name__", *names)

    def equals(self: object, other: object) -> Any:
        if other.__class__ is not self.__class__:
            return NotImplemented
        return compared(self) == compared(other)

    kind.__repr__, kind.__eq__ = _represent, equals
    kind.__hash__ = (lambda self: hash(compared(self))) if hashable else None
    return kind  # type: ignore[no-any-return]


def _represent(self: Any) -> str:
    shown = [each.name for each in attrs.fields(type(self)) if each.repr]
    fields = ", ".join(f"{name}={getattr(self, name)!r}" for name in shown)
    return f"{type(self).__name__}({fields})"


if TYPE_CHECKING:
    from attrs import define, frozen
    from attrs import frozen as value
else:
    define = partial(_make, hashable=False)
    frozen = partial(_make, hashable=True, frozen=True, on_setattr=None)
    value = partial(_make, hashable=True)
