"""Progress reporting for long operations, displayed only inside `show_progress`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from threading import Event, Thread
from time import monotonic

from attrs import define

INTERVAL_SECONDS = 2.0
"""The time before the first line and between two lines, so that a short operation prints none."""


@define
class _Progress:
    text: str = "starting"


_SHOWN: ContextVar[_Progress | None] = ContextVar("progress", default=None)


def note_progress(step: str, done: int = 0, total: int = 0) -> None:
    """Report the current step and, if known, its completed and total bytes."""
    if (progress := _SHOWN.get()) is not None:
        progress.text = f"{step}: {done / 1e6:.0f} of {total / 1e6:.0f} MB" if total else step


@contextmanager
def show_progress() -> Iterator[None]:
    """Periodically print this context's latest `note_progress` report to standard error."""
    progress = _Progress()
    ended = Event()
    began = monotonic()

    def show() -> None:
        while not ended.wait(INTERVAL_SECONDS):
            sys.stderr.write(f"[{monotonic() - began:.0f} s] {progress.text}\n")

    token = _SHOWN.set(progress)
    thread = Thread(target=show, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
        _SHOWN.reset(token)
