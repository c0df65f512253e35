"""The calls to measure, in Python syntax: `put(f"key-{n % 1000}", 5)` or `stock.count()`."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import reduce
from itertools import count
from operator import attrgetter
from typing import Any, Final, get_type_hints

from quorum._calls.methods import check_query
from quorum._cli.bench_harness.cluster import Failed
from quorum._objects.commands import command_or_none

EXAMPLE: Final = "\"put(f'key-{n % 1000}', 5)\""
SAMPLE_ARGUMENTS: Final = {
    str: "f'key-{n % 1000}'",
    int: "1",
    float: "1.0",
    bool: "True",
    bytes: "bytes(128)",
}
"""The arguments for each annotation, if the user names no calls."""


class CallTemplate:
    """A command or a query of an object, and the expressions that make its arguments.

    The expressions may use names from the module of the object's class, and `n`, which counts the
    calls from 0. Raises `Failed` if the text is not a call of one of the object's methods.
    """

    def __init__(self, text: str, state: object) -> None:
        self.text = text
        tree = _parse(text)
        *self._path, name = ast.unparse(tree.func).split(".")
        try:
            kind = type(reduce(getattr, self._path, state))
        except AttributeError as error:
            raise Failed(f"{text}: {error}") from None
        if name not in (methods := _methods(kind)):
            raise Failed(
                f"{text}: {kind.__name__} has no command or query {name!r}; it has "
                f"{', '.join(methods) or 'none'}"
            )
        self._method = methods[name]
        self.kind = "do" if command_or_none(self._method) else "read"
        """The method of a replica or a client that makes this call."""
        tree.func = ast.Name("_send")
        tree.args.insert(0, ast.Name("_method"))
        self._source = f"lambda _send, _method, n: {ast.unparse(tree)}"
        self._names = vars(sys.modules[type(state).__module__])

    def requests(self, replica: Any) -> Callable[[], Awaitable[object]]:
        """Return a function that makes the next call at a replica or a client."""
        for name in self._path:
            replica = replica.part(attrgetter(name))
        make = eval(self._source, self._names)  # noqa: S307 - the user's own command line
        send = getattr(replica, self.kind)
        method = self._method
        numbers = count()
        return lambda: make(send, method, next(numbers))


def sample_calls(state: object) -> Iterator[tuple[str, str | None]]:
    """Yield the name of each command and then of each query, with a call if one can be made up."""
    methods = _methods(type(state))
    for name in sorted(methods, key=lambda name: command_or_none(methods[name]) is None):
        yield name, _sample_call(name, methods[name])


def _sample_call(name: str, method: Callable[..., Any]) -> str | None:
    _, *parameters = inspect.signature(method).parameters.values()
    try:
        hints = get_type_hints(method)
        arguments = [
            f"{param.name}=" * (param.kind is param.KEYWORD_ONLY)
            + SAMPLE_ARGUMENTS[hints[param.name]]
            for param in parameters
            if param.default is param.empty
        ]
    except (KeyError, NameError, TypeError):
        return None
    return f"{name}({', '.join(arguments)})"


def _methods(kind: type) -> dict[str, Callable[..., Any]]:
    """Return the commands and the queries of a class by name, its own ones first."""
    methods = {}
    for name in dict.fromkeys(name for base in kind.__mro__ for name in vars(base)):
        method = inspect.getattr_static(kind, name)
        if name.startswith("_") or inspect.iscoroutinefunction(method):
            continue
        with suppress(TypeError):
            if not command_or_none(method):
                check_query(method)
            methods[name] = method
    return methods


def _parse(text: str) -> ast.Call:
    try:
        tree = ast.parse(text.strip(), mode="eval").body
    except SyntaxError as error:
        raise Failed(f"{text}: {error.msg}; write a call in quotes, such as {EXAMPLE}") from None
    if not isinstance(tree, ast.Call):
        raise Failed(f"{text} is not a call: write one in quotes, such as {EXAMPLE}")
    return tree
