"""Finds the types of a method's arguments and result, for calls that cross the network."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import lru_cache
from typing import Any, get_args, get_origin, get_type_hints

from quorum._objects.commands import CommandMethod, Path, command_or_none
from quorum._objects.migrations import is_migration

CACHED_MAX = 1024
"""The number of methods whose converters are cached."""

CONTAINER_QUERIES = ("__len__", "__contains__", "__getitem__")
"""The special methods that count as public."""


class _Sized:
    """Stands in for `len`, which has neither the method's name nor an annotation of its result."""

    def __len__(self) -> int:
        return 0  # never called: the server finds the method of the replicated class by this name


@lru_cache(CACHED_MAX)
def describe(root: Any, path: Path, method: Callable[..., Any]) -> CommandMethod:
    """Return the converter for a method of the part at `path`, in an object of the type `root`.

    Without a type (None), the type variables of a generic class stand for plain values.
    """
    if method is len:
        method = _Sized.__len__
    annotation = root
    for name in path:
        annotation = annotation and get_type_hints(get_origin(annotation) or annotation).get(name)
    method_info = command_or_none(method) or CommandMethod(method, method.__name__)
    generic = get_origin(annotation)
    if generic is None or method.__name__ not in vars(generic):
        return method_info
    return method_info.of(tuple(zip(generic.__parameters__, get_args(annotation), strict=True)))


@lru_cache(CACHED_MAX)
def describe_query(root: Any, path: Path, query: Callable[..., Any]) -> CommandMethod:
    """Return `describe` for a query; raise TypeError unless a server can find it by its name."""
    check_query(query)
    return describe(root, path, query)


def check_query(query: Callable[..., Any]) -> None:
    """Raise TypeError unless a server can find this query by its name."""
    if query is len:
        return
    if command_or_none(query) is not None:
        raise TypeError(f"{query.__qualname__} is a command: use `do`")
    if is_migration(query):
        raise TypeError(f"{query.__qualname__} is a migration: only an upgrade calls it")
    # A compiled method is no Python function, but it has a name and annotations.
    is_method = inspect.isfunction(query) or (
        callable(query)
        and hasattr(query, "__annotations__")
        and hasattr(query, "__name__")
        and not (inspect.ismethod(query) or inspect.isclass(query))
    )
    if not is_method or _is_private(query.__name__):
        raise TypeError(
            f"a client cannot send {query!r} to the servers: pass a public method of the "
            f"replicated class, such as `Counter.get`"
        )


def _is_private(name: str) -> bool:
    """Return whether clients cannot call a function of this name, such as `_sum` or `<lambda>`."""
    return name.startswith(("_", "<")) and name not in CONTAINER_QUERIES
