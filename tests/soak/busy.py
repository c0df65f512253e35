"""Keeps every core busy. Some faults appear only when servers start and catch up slowly."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def busy_cores() -> Iterator[None]:
    """Run one spinning process per core, until the block ends or this process is killed."""
    spin = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
    with ExitStack() as stack:
        for _ in range(os.cpu_count() or 1):
            # Linux may share the CPU between sessions, and each server has a session of its own.
            process = subprocess.Popen([sys.executable, "-c", spin], start_new_session=True)
            stack.enter_context(process)
            stack.callback(process.kill)
        yield
