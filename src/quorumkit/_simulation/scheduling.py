"""Makes trio's task scheduling deterministic for a given seed, so that runs are reproducible.

trio has no public interface for this. The private names here are the same ones that pytest-trio
uses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import trio
from trio._core import _run


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Make trio schedule the tasks of this block in the same order in each run with this seed."""
    state = _run._r.getstate()  # noqa: SLF001
    was_deterministic = _run._ALLOW_DETERMINISTIC_SCHEDULING  # noqa: SLF001
    setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)  # noqa: B010 - it is final
    _run._r.seed(seed)  # noqa: SLF001
    try:
        yield
    finally:
        setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", was_deterministic)  # noqa: B010
        _run._r.setstate(state)  # noqa: SLF001


@contextmanager
def without_threads() -> Iterator[None]:
    """Run thread functions inline, because a virtual clock does not wait for threads."""
    replacements: tuple[tuple[object, str, Callable[..., Any]], ...] = (
        (trio.to_thread, "run_sync", _run_inline),
        (trio.from_thread, "run", _run_without_waiting),
        (trio.from_thread, "run_sync", lambda call, *arguments, **_options: call(*arguments)),
        (trio.from_thread, "check_cancelled", lambda: None),
    )
    with ExitStack() as stack:
        for module, name, replacement in replacements:
            stack.callback(setattr, module, name, getattr(module, name))
            setattr(module, name, replacement)
        yield


def _run_inline(call: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
    """Call a function directly instead of in a thread."""

    async def do() -> Any:
        await trio.lowlevel.checkpoint()
        return call(*arguments)

    return do()


def _run_without_waiting(call: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
    """Run a thread's call into the loop directly; it must not wait."""
    try:
        call(*arguments).send(None)
    except StopIteration as done:
        return done.value
    raise RuntimeError(
        "a simulation has no threads, so a function of `trio.from_thread.run` cannot wait: call it "
        "from a task"
    )
