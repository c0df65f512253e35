"""Shows where a process hangs when no Python thread can run to log it."""

from __future__ import annotations

import faulthandler
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Final

FROZEN_CPU_SECONDS: Final = 10.0


@contextmanager
def dump_stacks_when_frozen() -> Iterator[None]:
    """Write all stacks to standard error if C code, such as a regex, holds the GIL for 10 s.

    This takes over `SIGVTALRM`, so use it only in a program's main function. It has no effect on
    Windows.
    """
    if sys.platform == "win32":
        yield
        return
    stopped = Event()

    def postpone() -> None:
        while not stopped.is_set():
            signal.setitimer(signal.ITIMER_VIRTUAL, FROZEN_CPU_SECONDS)
            stopped.wait(FROZEN_CPU_SECONDS / 20)
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)

    # `dump_traceback_later` would start a native thread, which stops servers from forking.
    faulthandler.register(signal.SIGVTALRM, file=2)  # `sys.stderr` may not be a real file
    (thread := Thread(target=postpone, name="freeze timer", daemon=True)).start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
        faulthandler.unregister(signal.SIGVTALRM)
