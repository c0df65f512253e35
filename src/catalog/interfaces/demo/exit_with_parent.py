"""Run a module as `python -m` would, and die when the parent does, however it dies.

The demo starts each of its processes through this module, with the arguments
`PARENT MODULE ARGUMENT...`. A demo that is killed with SIGKILL cannot stop its children, so they
must exit by themselves.

On Linux the kernel does it: PR_SET_PDEATHSIG sends the signal when the thread that started us
ends, so the demo starts children from its main thread only. Elsewhere a thread looks twice a
second whether the parent is still the same.
"""

from __future__ import annotations

import ctypes
import os
import runpy
import signal
import sys
import threading
import time

PR_SET_PDEATHSIG = 1
LOOK_SECONDS = 0.5


def main(arguments: list[str]) -> None:
    """Run the module `arguments[1]`, and exit when the process `arguments[0]` does."""
    parent, module, *rest = arguments
    tie(int(parent))
    sys.argv = [module, *rest]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


def tie(parent: int) -> None:
    """Make this process exit with its parent."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    else:
        threading.Thread(target=_watch_parent, args=(parent,), daemon=True).start()
    if os.getppid() != parent:  # the parent has already exited
        os.kill(os.getpid(), signal.SIGKILL)


def _watch_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(LOOK_SECONDS)
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main(sys.argv[1:])
