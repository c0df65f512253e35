"""Work for which an exiting interpreter waits beyond its usual limit; see `_bridge.portal`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_running: Final[list[None]] = []
"""One item for each running block. Unlike a number, a list needs no lock between threads."""


@contextmanager
def delaying_exit() -> Iterator[None]:
    """Make an exiting interpreter wait for this block, which must end by itself."""
    _running.append(None)
    try:
        yield
    finally:
        _running.pop()


def is_exit_delayed() -> bool:
    """Return whether any thread is inside `delaying_exit`."""
    return bool(_running)
