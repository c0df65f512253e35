"""Test the newest and the lowest allowed versions of all dependencies: `python -m tests.versions`.

Run it before each release. For every Python it makes two temporary environments, installs the
newest releases into one and the lowest that `pyproject.toml` allows into the other, and runs the
tests in both. The last lines are a table; the exit status is 0 only if every row passed.

    python -m tests.versions                                    # all of them: about an hour
    python -m tests.versions --python 3.13 --only lowest -- tests/quorum
    python -m tests.versions --lock                             # write tests/requirements.txt anew

It needs uv, which the dependency group `dev` installs.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
LOCK: Final = ROOT / "tests" / "requirements.txt"
PYTHONS: Final = ("3.11", "3.12", "3.13")
RESOLUTIONS: Final = {"newest": "highest", "lowest": "lowest-direct"}
UV: Final = (sys.executable, "-m", "uv", "pip")


def main(arguments: list[str] | None = None) -> int:
    """Write the lock file, or run the tests with each combination of versions."""
    parser = argparse.ArgumentParser(prog="python -m tests.versions", description=__doc__)
    parser.add_argument("--lock", action="store_true", help="write tests/requirements.txt anew")
    parser.add_argument("--python", action="append", help="a version; default: all supported ones")
    parser.add_argument("--only", choices=RESOLUTIONS, help="default: newest and lowest")
    parser.add_argument("tests", nargs="*", help="arguments for pytest; default: all tests")
    options = parser.parse_args(arguments)
    if options.lock:
        return lock()
    rows = {
        (python, versions): run(python, versions, options.tests)
        for python in options.python or PYTHONS
        for versions in ([options.only] if options.only else RESOLUTIONS)
    }
    for (python, versions), outcome in rows.items():
        print(f"Python {python}, {versions} versions: {outcome}")
    return int(any(outcome != "passed" for outcome in rows.values()))


def lock() -> int:
    """Pin the newest versions of everything that the tests, the linters and Sphinx use."""
    command = [
        *UV, "compile", "--quiet", "--universal", "--python-version", PYTHONS[0], "--all-extras",
        "--group", "test", "--group", "lint", "--group", "docs",
        "--no-annotate", "--no-emit-index-url",
        "--custom-compile-command", "python -m tests.versions --lock",
        "--output-file", str(LOCK), "pyproject.toml",
    ]  # fmt: skip
    return subprocess.run(command, cwd=ROOT, check=False).returncode


def run(python: str, versions: str, tests: list[str]) -> str:
    """Run the tests in a fresh environment; return `passed` or the step that failed."""
    with tempfile.TemporaryDirectory(prefix="quorumkit-") as directory:
        interpreter = Path(directory, "bin", "python")
        install = [
            *UV, "install", "--quiet", "--python", str(interpreter), "--resolution",
            RESOLUTIONS[versions], "--editable", ".", "--requirements", "pyproject.toml",
            "--all-extras", "--group", "test",
        ]  # fmt: skip
        steps = {
            f"there is no python{python}": [f"python{python}", "-m", "venv", directory],
            "the installation failed": install,
            "the tests failed": [
                str(interpreter),
                "-m",
                "pytest",
                "--numprocesses=auto",
                "-m",
                "not lint",
                *tests,
            ],
        }
        environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}
        for failure, command in steps.items():
            print("+", " ".join(command), flush=True)
            try:
                subprocess.run(command, cwd=ROOT, env=environment, check=True)
            except (OSError, subprocess.CalledProcessError):
                return failure
    return "passed"


if __name__ == "__main__":
    sys.exit(main())
