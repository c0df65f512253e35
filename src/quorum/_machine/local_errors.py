"""Distinguishes host-local errors from errors that a command raises on every replica.

An exception from a command can be its result only if every replica raises it. A *local* error comes
from the memory, the disk or the stack of one server. If it counted as the result, that server would
skip a command that the others apply. So the server stops instead, and applies the command again
after its restart.
"""

from __future__ import annotations

from collections.abc import Iterator
from traceback import walk_stack
from typing import Final

from quorum.errors import MachineFailed

_ALWAYS_LOCAL: Final = (MemoryError, RecursionError, SystemError, ImportError, MachineFailed)

_SQLITE_LOCAL: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 11, 13, 14, 15, 26})
"""SQLite's primary result codes PERM, BUSY, LOCKED, NOMEM, READONLY, INTERRUPT, IOERR, CORRUPT,
FULL, CANTOPEN, PROTOCOL and NOTADB."""

_SQLITE_CORRUPT_VTAB: Final = 267
"""The one kind of CORRUPT that SQL can cause on every replica, for example by deleting from a
full-text index what was never added to it."""


def raise_if_local(error: Exception) -> None:
    """Raise the local error that this exception is, wraps or contains, if there is one."""
    for cause in _with_causes(error):
        if is_local(cause):
            raise cause


def describe(error: Exception) -> str:
    """Return the reason for the `Failed` result of a command; raise the error if it is local."""
    raise_if_local(error)
    try:
        return f"{type(error).__name__}: {error}"
    except Exception as unprintable:  # noqa: BLE001 - `__str__` is the application's code
        raise_if_local(unprintable)
        return type(error).__name__


def is_local(error: BaseException) -> bool:
    """Return whether this exception itself comes from the memory, disk or stack of a server."""
    if isinstance(error, OSError):
        # An error from the operating system has an `errno`. One that the application raises, such
        # as `PermissionError("only for admins")`, has none.
        return error.errno is not None or type(error) is OSError
    code = getattr(error, "sqlite_errorcode", None)
    if type(code) is int:
        return code & 0xFF in _SQLITE_LOCAL and code != _SQLITE_CORRUPT_VTAB
    return isinstance(error, _ALWAYS_LOCAL)


def _with_causes(error: Exception) -> Iterator[BaseException]:
    """Yield an exception, its chained causes and contexts, and the members of exception groups."""
    to_visit: list[BaseException] = [error]
    seen = {id(error)}
    while to_visit:
        current = to_visit.pop()
        yield current
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        for cause in (current.__cause__, current.__context__, *members):
            if cause is not None and id(cause) not in seen and not _is_handled_by_caller(cause):
                seen.add(id(cause))
                to_visit.append(cause)


def _is_handled_by_caller(error: BaseException) -> bool:
    """Return whether a frame further up the stack is handling this exception.

    A command can be applied within the call that proposes it. If that call is in an `except` block,
    the caller's exception becomes the `__context__` of the command's, but has nothing to do with
    it.
    """
    caught = error.__traceback__
    return caught is not None and any(frame is caught.tb_frame for frame, _ in walk_stack(None))
