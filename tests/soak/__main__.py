"""Soak test: put an application through incidents and runbooks, and check that it recovers.

    python -m tests.soak class --seed 7                     each step once, in a random order
    python -m tests.soak sqlite --seed 7 --steps 30         a first step and 30 random steps
    python -m tests.soak registry --steps grow,lose_disk    exactly these steps
    python -m tests.soak class --busy                       while every core is kept busy

The exit status is 0 if all checks have passed, 1 if one has failed, and 2 for invalid arguments.
"""

from __future__ import annotations

import signal
import sys
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from pathlib import Path
from tempfile import mkdtemp

from tests.soak.soak import KINDS, SoakTest, random_steps
from tests.soak.steps import FIRST_STEPS, LATER_STEPS, STEPS
from tests.soak.waiting import TIMEOUT, Failure


def main(arguments: list[str] | None = None) -> int:
    """Run one soak test, and return the exit status."""
    parser = _parser()
    options = parser.parse_args(arguments)
    steps = _steps(options.steps, options.seed)
    if wrong := [name for name in steps[1:] if name not in LATER_STEPS]:
        parser.error(f"{wrong[0]!r} is no step, or can only be the first one; --help lists them")

    home = Path(mkdtemp(prefix=f"soak-{options.kind}-"))
    print(f"The logs are in {home}, and are deleted if all goes well.")
    try:
        SoakTest(options.kind, steps, options.seed, options.busy).run(home, options.patience)
    except Failure as failure:
        print("\nFAILED", failure, *failure.__notes__, sep="\n")
        return 1
    print("\nThe application has healed after each step.")
    return 0


def _steps(text: str, seed: int) -> list[str]:
    if text.isdigit():
        return random_steps(seed, int(text))
    names = text.split(",")
    return names if names[0] in FIRST_STEPS else ["bootstrap", *names]


def _parser() -> ArgumentParser:
    steps = "\n".join(f"  {name:<17}{step.__doc__}" for name, step in STEPS.items())
    parser = ArgumentParser(
        prog="python -m tests.soak",
        description=__doc__,
        epilog=f"steps (a soak test begins with {' or '.join(FIRST_STEPS)}):\n{steps}",
        formatter_class=RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("kind", choices=KINDS)
    add("--seed", type=int, default=1, help="selects the steps and the servers they affect")
    add("--steps", default=str(len(LATER_STEPS)), help="a count, or comma-separated step names")
    add("--busy", action="store_true", help="keep every core busy with other processes")
    add("--patience", type=float, default=TIMEOUT, help="seconds to wait for each condition")
    return parser


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines end, too
    sys.exit(main())
