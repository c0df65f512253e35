"""Context managers that also have `open` and `close`, for programs that cannot use `with`.

An entered context manager stays open until it is closed or the interpreter exits. Python would
otherwise close it silently when the program drops its last reference.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from threading import get_ident
from typing import Any, TypeVar, overload

T = TypeVar("T")

OPEN: dict[object, bool] = {}
"""The context managers that are currently open."""


class Opening(AbstractContextManager[T]):
    """A context manager for threads. Another thread may close it."""

    def __init__(self, make: Callable[[Opening[T]], AbstractContextManager[T]]) -> None:
        self._manager = make(self)
        self.awaited_threads: set[int] = set()
        """The IDs of the threads for which closing waits.

        If one of them closed it, it would deadlock.
        """

    def __enter__(self) -> T:
        value = self._manager.__enter__()
        OPEN[self] = True
        return value

    def __exit__(self, *error: Any) -> bool | None:  # noqa: PYI036 - passed on as it is
        if get_ident() in self.awaited_threads:
            raise RuntimeError(
                "this thread cannot close what waits for its end: call `close` from another thread"
            )
        return OPEN.pop(self, False) and self._manager.__exit__(*error)

    @overload
    def open(self: Opening[None]) -> Opening[None]: ...
    @overload
    def open(self) -> T: ...
    def open(self) -> object:
        """Enter the context manager, and return its value, or this object if it has none.

        It stays open until `close`.
        """
        value = self.__enter__()
        return self if value is None else value

    def close(self) -> None:
        """Exit the context manager. Further calls have no effect."""
        self.__exit__(None, None, None)
