"""The `@former_fields` decorator, which declares renamed and removed fields."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from quorum._values.object_graph import field_names

C = TypeVar("C", bound=type)

_MARK: Final = "__quorum_former_fields__"


def former_fields(**fields: str | None) -> Callable[[C], C]:
    """Declare fields from an earlier release, mapping each to its new name, or None to drop it.

        @former_fields(mail="email", nickname=None)
        @dataclass
        class User:
            email: str

    The stored values of `mail` are loaded into `email`. **The stored values of `nickname` are
    dropped.** Without this declaration, a server refuses to start if a stored field is missing from
    its class and holds a non-default value.

    The decorator works on any attrs class, dataclass or pydantic model that is stored or sent: a
    replicated class, a value in it, or an argument. Keep the declaration for as long as you might
    restore a backup of the earlier release.
    """

    def mark(kind: C) -> C:
        setattr(kind, _MARK, {**getattr(kind, _MARK, {}), **fields})
        return kind

    return mark


def former_fields_of(kind: type) -> Mapping[str, str | None]:
    """Return what `former_fields` has declared; raise `TypeError` if that does not fit."""
    declared: Mapping[str, str | None] = getattr(kind, _MARK, {})
    for old, new in declared.items():
        names = field_names(kind) or ()
        if old in names or (new is not None and new not in names):
            raise TypeError(
                f"`@former_fields({old}={new!r})` does not fit {kind.__name__}: write the name "
                f"that the class has lost on the left, and a field or None on the right"
            )
    return declared
