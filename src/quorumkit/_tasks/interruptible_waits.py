"""Lets a server fail all requests that are waiting for a change that it may never see."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy

import trio


class InterruptibleWaits:
    """The tasks that are in a `waiting` block. One timer elsewhere can end all their waits."""

    def __init__(self) -> None:
        self._waits: dict[trio.CancelScope, Exception | None] = {}

    def __len__(self) -> int:
        return len(self._waits)

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Run a `with` block that `interrupt` can abort with an error."""
        with trio.CancelScope() as scope:
            self._waits[scope] = None
            try:
                yield
            finally:
                error = self._waits.pop(scope)
        if scope.cancelled_caught and error is not None:
            raise copy(error)  # each task needs a traceback of its own

    def interrupt(self, error: Exception) -> None:
        """Raise the error in all tasks that wait now."""
        for scope in self._waits:
            self._waits[scope] = error
            scope.cancel()
