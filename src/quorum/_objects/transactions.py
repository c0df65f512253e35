"""Takes back what a command has written to tables, if the command raises an exception."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

R = TypeVar("R")

_UNDO_LOG: Final[ContextVar[list[Callable[[], object]] | None]] = ContextVar("undo", default=None)


def in_transaction(function: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
    """Call a function. If it raises, undo its writes, but not those of an outer transaction."""
    steps, token = _UNDO_LOG.get(), None
    if steps is None:
        token = _UNDO_LOG.set(steps := [])
    outer_steps = len(steps)
    try:
        return function(*args, **kwargs)
    except Exception:
        while len(steps) > outer_steps:
            steps.pop()()
        raise
    finally:
        if token is not None:
            _UNDO_LOG.reset(token)


def on_failure(undo: Callable[[], object]) -> None:
    """Call this function if the running transaction fails."""
    if (steps := _UNDO_LOG.get()) is not None:
        steps.append(undo)
