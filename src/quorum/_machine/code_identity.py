"""The identity of an application's code: a hash of its files, or a declared `__release__`.

The hash covers the files that define the commands, and the application files that they import
(`quorum._machine.source_files`). They are read at import time, because a deployment may replace
them while the process runs. Code without a file gets a random identity, so it always counts as
edited.

Libraries, settings, data files and closures are not covered. A matching identity is thus strong
evidence but not proof, so `quorum._server.lifecycle.replay_check` compares states and results
first.
"""

from __future__ import annotations

import builtins
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import sha256
from secrets import token_hex
from typing import Any, Final

from quorum._machine.source_files import hash_files, is_library

_HASH_ATTRIBUTE: Final = "__quorum_files__"
"""The attribute in which a method or a module keeps the hash that its files had at the import."""

_PROCESS_NONCE: Final = token_hex()
"""Makes the identity of code without a file differ from that in any other process."""


def identity_of(roots: Iterable[object]) -> int:
    """Return 64 bits that identify these classes or functions; 0 if all are the library's."""
    parts = sorted({part for root in roots for part in _describe(_definition(root))})
    return int.from_bytes(sha256(" ".join(parts).encode()).digest()[:8]) if parts else 0


def is_stable(roots: Iterable[object]) -> bool:
    """Return whether another process with the same code computes the same `identity_of`."""
    return not any(
        _PROCESS_NONCE in part for root in roots for part in _describe(_definition(root))
    )


def record_source_hash(method: Callable[..., Any]) -> None:
    """Record the current hash of a method's files, to survive module reloads."""
    if is_application_code(method):
        method.__dict__[_HASH_ATTRIBUTE] = (
            _hash_of_module(method) or f"{_PROCESS_NONCE} {token_hex()}"
        )


def is_application_code(code: object) -> bool:
    """Return whether a class or a function is a part of the application."""
    defined = _definition(code)
    if defined.__module__ == "builtins":  # `exec` gives its classes this module, too
        return getattr(builtins, defined.__name__, None) is not defined
    return not is_library(str(defined.__module__))


def declared_release(code: object) -> object:
    """Return a class's `__release__`, or else its module's, or else None."""
    return getattr(code, "__release__", _globals(code).get("__release__"))


def _describe(root: Any) -> Iterator[str]:
    if (release := declared_release(root)) is not None:
        yield f"release {release}"
        return
    for code in filter(is_application_code, getattr(root, "__mro__", [root])):
        # One file may define several classes or triggers, of which the application chooses some.
        yield code.__qualname__
        methods = filter(callable, vars(code).values())
        recorded_hashes = [
            vars(method)[_HASH_ATTRIBUTE]
            for method in methods
            if _HASH_ATTRIBUTE in getattr(method, "__dict__", ())
        ]
        yield from recorded_hashes or [_hash_of_module(code) or f"{_PROCESS_NONCE} {id(code)}"]


def _hash_of_module(code: object) -> str | None:
    """Return the hash of the files of this code's module, which are read once for each import."""
    namespace = _globals(code)
    if (release := namespace.get("__release__")) is not None:
        return f"release {release}"
    spec = namespace.get("__spec__")  # a reload keeps the globals, but replaces this
    if _HASH_ATTRIBUTE not in namespace or namespace[_HASH_ATTRIBUTE][0] is not spec:
        namespace[_HASH_ATTRIBUTE] = spec, hash_files(namespace)
    hashed: str | None = namespace[_HASH_ATTRIBUTE][1]
    return hashed


def _globals(code: object) -> dict[str, Any]:
    definition = _definition(code)
    module = (
        None if is_library(str(definition.__module__)) else sys.modules.get(definition.__module__)
    )
    return getattr(definition, "__globals__", vars(module) if module else {})


def _definition(code: Any) -> Any:
    """Return the function or the class behind a decorator, a `partial` or a callable object."""
    if isinstance(code, partial):
        return _definition(code.func)
    code = inspect.unwrap(code)
    return code if hasattr(code, "__qualname__") else type(code)
