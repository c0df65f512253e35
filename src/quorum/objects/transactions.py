"""Takes back what a command has written to tables, if the command raises an exception."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

R = TypeVar("R")

_UNDO_LOG: Final[ContextVar[list[Callable[[], object]] | None]] = ContextVar("undo", default=None)


def in_transaction(function: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
    """Call a function. If it raises, undo its writes, but not those of an outer transaction."""
    outer = _UNDO_LOG.get()
    steps: list[Callable[[], object]] = []
    token = _UNDO_LOG.set(steps)
    try:
        result = function(*args, **kwargs)
    except Exception:
        for undo in reversed(steps):
            undo()
        raise
    finally:
        _UNDO_LOG.reset(token)
    if outer is not None:
        outer += steps
    return result


def on_failure(undo: Callable[[], object]) -> None:
    """Call this function if the running transaction fails."""
    if (steps := _UNDO_LOG.get()) is not None:
        steps.append(undo)
