"""The `catalog` command.

Each command is one typed function: its parameters are its arguments and flags, and its docstring is
its help. `catalog_agent.cli.app` lists the commands and runs them.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence

from catalog_agent.cli.app import run
from catalog_agent.exit_status import FAILED, Failure
from quorumkit.errors import first_error
from quorumkit.system import use_utf8_streams

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; return its exit status (see `catalog_agent.exit_status`)."""
    use_utf8_streams()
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
