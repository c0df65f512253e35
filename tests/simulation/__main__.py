"""Run one of the simulators: `python -m tests.simulation NAME [OPTION...]`."""

from __future__ import annotations

import sys
from importlib import import_module

SIMULATORS = ("raft", "api", "gossip", "registry", "platform")


def main(arguments: list[str]) -> int:
    """Pass the remaining arguments to the simulator that the first one names."""
    if not arguments or arguments[0] not in SIMULATORS:
        sys.stderr.write(
            f"usage: python -m tests.simulation {{{'|'.join(SIMULATORS)}}} [OPTION...]\n"
        )
        return 2
    status: int = import_module(f"tests.simulation.{arguments[0]}.__main__").main(arguments[1:])
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
