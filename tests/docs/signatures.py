"""Finds the library's classes in the annotations of a public name."""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from functools import cache
from typing import Any, get_args, get_origin, get_overloads

PACKAGES = ("quorum", "rumor", "catalog", "quorumkit", "pytest_quorumkit")

Annotations = Iterator[tuple[str, object]]
"""Pairs of a place, such as `Client.backup(path)`, and a type or alias that is named there."""


def is_ours(value: object) -> bool:
    return isinstance(value, type) and value.__module__.partition(".")[0] in PACKAGES


def classes_in(annotation: object, opaque: list[Any]) -> Iterator[Any]:
    """Yield the library's classes in an annotation, without looking at or into `opaque` types."""
    origin = get_origin(annotation) or annotation
    if annotation in opaque or origin in opaque:
        return
    if is_ours(origin):
        yield origin
    for argument in annotation if isinstance(annotation, list) else get_args(annotation):
        yield from classes_in(argument, opaque)


def annotations_of(name: str, value: Any) -> Annotations:
    """Yield the annotations of a class, a function or a type alias."""
    if is_ours(value):
        yield from _of_class(name, value)
    elif inspect.isfunction(inspect.unwrap(value)):
        yield from _of_function(name, value)
    elif get_args(value):
        yield name, value


def _of_class(name: str, kind: Any) -> Annotations:
    bases = [base for base in kind.__mro__ if is_ours(base)]
    for base in bases:
        for member, annotation in _attributes(base).items():
            if not member.startswith("_"):
                yield from _resolve(f"{name}.{member}", annotation, base.__module__)
    for member in {member for base in bases for member in vars(base)}:
        value = inspect.getattr_static(kind, member)
        value = getattr(value, "fget", getattr(value, "__func__", value))
        if _is_handwritten(value) and (member.endswith("__") or not member.startswith("_")):
            yield from _of_function(name if member == "__init__" else f"{name}.{member}", value)


def _attributes(kind: type) -> dict[str, object]:
    """Return the annotations in the body of a class, and those in its constructor."""
    constructor = vars(kind).get("__init__")
    source = inspect.getsource(constructor) if constructor and _is_handwritten(constructor) else ""
    return inspect.get_annotations(kind) | dict(re.findall(r"self\.(\w+): (.+?) = ", source))


def _is_handwritten(value: object) -> bool:
    """The methods that attrs generates only repeat the annotations of the fields."""
    return inspect.isfunction(value) and not value.__code__.co_filename.startswith("<")


def _of_function(name: str, function: Any) -> Annotations:
    function = inspect.unwrap(function)
    for variant in get_overloads(function) or [function]:
        for parameter, annotation in inspect.get_annotations(variant).items():
            place = name if parameter == "return" else f"{name}({parameter})"
            if parameter != "self":
                yield from _resolve(place, annotation, function.__module__)


def _resolve(place: str, annotation: object, module: str) -> Annotations:
    """Look up each name separately, because `Message | None` would lose its alias."""
    if not isinstance(annotation, str):
        yield place, annotation
        return
    for name in re.findall(r"[A-Za-z_][\w.]*", re.sub(r"Literal\[.*?\]", "", annotation)):
        yield place, eval(name, _namespace(module))


@cache
def _namespace(module: str) -> dict[str, Any]:
    """Return a module's globals, including those that it imports only for type checkers."""
    names = dict(vars(sys.modules[module]))
    if "TYPE_CHECKING" in names:
        for node in ast.parse(inspect.getsource(sys.modules[module])).body:
            if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
                exec("\n".join(map(ast.unparse, node.body)), names)
    return names
