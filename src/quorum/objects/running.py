"""Tells a running command how large its encodings are, so that it can keep a limit in bytes."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context, ContextVar
from typing import Any, NamedTuple


class Running(NamedTuple):
    """The command that is being applied. Its sizes are equal on all servers, in any release."""

    call_bytes: int
    """The size of the call in the log."""
    encode_result: Callable[[Any], object]
    """Returns the bytes of a result in the active schema; anything else if it is no result."""


RUNNING: ContextVar[Running | None] = ContextVar("running", default=None)


def context_of(running: Running) -> Context:
    """Return the context of a command. It hides the process's variables, such as `decimal`'s."""
    context = Context()
    context.run(RUNNING.set, running)
    return context
