"""Run a module as `python -m` would, and exit when the parent does, for whatever reason.

The demo starts each of its processes through this module, with the arguments `MODULE ARGUMENT...`.
A demo that is killed with SIGKILL cannot stop its children, so they must exit by themselves. Their
standard input is a pipe from the demo, which every system closes when the demo exits.
"""

from __future__ import annotations

import os
import runpy
import sys
import threading


def main(arguments: list[str]) -> None:
    """Run the module `arguments[0]` until standard input is closed."""
    pipe = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)  # on Windows our read would block all other uses
    threading.Thread(target=_exit_at_end, args=(pipe,), daemon=True).start()
    sys.argv = arguments
    runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)


def _exit_at_end(pipe: int) -> None:
    os.read(pipe, 1)
    os._exit(1)


if __name__ == "__main__":
    main(sys.argv[1:])
