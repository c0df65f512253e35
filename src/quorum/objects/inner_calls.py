"""Finds the commands that may call another command which takes a `Moment`.

Such a call must not share its log entry with another such call, because the inner command may use
the log index as a unique number, as a lock does for its token. All other calls can share entries
freely, which is faster.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from types import CodeType
from typing import Any, get_args, get_origin

from quorum.objects.commands import marked
from quorum.objects.object_graph import field_names
from quorum.objects.records import field_hints


def may_call_with_moment(method: Any, owner: Any) -> bool:
    """Return whether a method of the type `owner` names such a command, or a function that does.

    This reads the names in the code, so it overlooks a method that is chosen with `getattr`.
    """
    classes = _classes_in(owner, [])
    functions = [inspect.unwrap(method)]
    for function in filter(inspect.isfunction, functions):  # the list grows meanwhile
        for name in _names_in(function.__code__):
            called = [inspect.getattr_static(kind, name, None) for kind in classes]
            for each in filter(inspect.isfunction, (*called, function.__globals__.get(name))):
                if (command := marked(each)) and command.moment:
                    return True
                if (inner := inspect.unwrap(each)) not in functions:
                    functions.append(inner)
    return False


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


def _classes_in(annotation: Any, found: list[type]) -> list[type]:
    """Add the classes with fields that a value of this type may contain, and their bases."""
    kind, inner = get_origin(annotation) or annotation, list(get_args(annotation))
    if isinstance(kind, type) and field_names(kind) is not None and kind not in found:
        found += kind.__mro__
        inner += field_hints(kind).values()
    for each in inner:
        _classes_in(each, found)
    return found
