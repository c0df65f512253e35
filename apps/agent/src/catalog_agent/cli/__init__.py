"""The `catalog` command.

Each command is one typed function: its parameters are its arguments and flags, and its docstring is
its help. `catalog_agent.cli.app` lists the commands and runs them.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from io import FileIO

from catalog_agent.cli.app import run
from catalog_agent.cli.memory import tune_collector
from catalog_agent.exit_status import FAILED, Failure
from catalog_agent.system import use_utf8_streams
from quorumkit import first_error

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; return its exit status (see `catalog_agent.exit_status`)."""
    use_utf8_streams()
    _buffer_output()
    if arguments is None:  # only in our own process
        tune_collector()
    try:
        return run(sys.argv[1:] if arguments is None else arguments)
    except Failure as failure:
        sys.stderr.write(f"catalog: {failure}\n")
        return failure.status
    except (KeyboardInterrupt, BaseExceptionGroup) as problem:
        if not isinstance(first_error(problem), KeyboardInterrupt):
            raise
        return 128 + signal.SIGINT
    except BrokenPipeError:  # the reader of the output has exited
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED


def _buffer_output() -> None:
    """Undo `PYTHONUNBUFFERED`, with which Python silently drops the rest of a short write.

    A full disk would cut an export short without an error. Each line is still written at once.
    """
    out = sys.__stdout__
    if out and out is sys.stdout and isinstance(out.buffer, FileIO):
        sys.stdout = open(  # noqa: SIM115 - it is used until the process ends
            out.fileno(), "w", buffering=1, encoding=out.encoding, errors=out.errors, closefd=False
        )
