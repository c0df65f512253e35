"""Makes trio schedule its tasks in an order that a seed determines, so that runs can be repeated.

trio has no public interface for this. The private names here are those that pytest-trio uses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import trio
from trio._core import _run


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Let trio schedule the tasks of this block in the same order in each run with this seed."""
    state, sorts = _run._r.getstate(), _run._ALLOW_DETERMINISTIC_SCHEDULING  # noqa: SLF001
    setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)  # noqa: B010 - it is final
    _run._r.seed(seed)  # noqa: SLF001
    try:
        yield
    finally:
        setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", sorts)  # noqa: B010
        _run._r.setstate(state)  # noqa: SLF001


@contextmanager
def without_threads() -> Iterator[None]:
    """Call the functions directly that would run in threads; a virtual clock waits for none."""
    to_thread, from_thread = trio.to_thread.run_sync, trio.from_thread.run
    check_cancelled = trio.from_thread.check_cancelled
    setattr(trio.from_thread, "check_cancelled", lambda: None)  # noqa: B010
    setattr(trio.to_thread, "run_sync", _in_place)  # noqa: B010 - of another type than trio's
    setattr(trio.from_thread, "run", _at_once)  # noqa: B010
    try:
        yield
    finally:
        trio.to_thread.run_sync, trio.from_thread.run = to_thread, from_thread
        trio.from_thread.check_cancelled = check_cancelled


def _in_place(call: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
    """Call a function directly instead of in a thread."""

    async def do() -> Any:
        await trio.lowlevel.checkpoint()
        return call(*arguments)

    return do()


def _at_once(call: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
    """Run a thread's call into the loop directly; it must not wait."""
    try:
        call(*arguments).send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError(f"{call} waited, in a simulation in which nothing may")
