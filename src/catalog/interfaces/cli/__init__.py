"""The `catalog` command.

`arguments` defines the command line, and `MODULES` names the module that runs each command.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Sequence
from importlib import import_module

from catalog.interfaces.cli.arguments import parse
from catalog.interfaces.cli.exit_status import DONE, FAILED, Failure
from catalog.interfaces.cli.operating_arguments import COMMANDS
from quorumkit.errors import first_error

__all__ = ["main"]

MODULES = {
    "acl": "access",
    "agent": "serve",
    "demo": "demo",
    "history": "monitoring",
    "top": "monitoring",
    "kv": "keys",
    "lock": "lock",
    "maint": "registering",
    "services": "registering",
    "session": "sessions",
    "watch": "watch",
    "tls": "tls",
    "keygen": "offline",
    "validate": "offline",
    "completion": "offline",
    "version": "offline",
    **dict.fromkeys(COMMANDS, "operating"),
}
"""The module whose `run` function implements each command; the default is `queries`. Only the
module that is needed is imported."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; return its exit status (see `catalog.interfaces.cli.exit_status`)."""
    try:
        return _run(arguments)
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


def _run(arguments: Sequence[str] | None) -> int:
    gc.disable()  # imports leave almost no garbage, and the search for it delays each command
    try:
        options = parse(arguments)
        name = MODULES.get(options.command, "queries")
        module = import_module(f"catalog.interfaces.cli.{name}")
    finally:
        if arguments is None:  # the command has this process to itself
            gc.freeze()
        gc.enable()
    status: int | None = module.run(options)
    return DONE if status is None else status
