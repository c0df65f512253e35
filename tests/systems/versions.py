"""Test each supported Python with the newest and the lowest allowed dependencies.

Run this before each release. Each combination gets a temporary environment. The last lines are a
table, and the exit status is 0 only if every row passed.

    python -m tests.systems.versions            # all short tests, twelve times
    python -m tests.systems.versions --quick    # only the tests that depend most on versions
    python -m tests.systems.versions --python 3.13 --only lowest -- -m long tests/quorum
    python -m tests.systems.versions --wheel    # build all wheels, and test the library's alone
    python -m tests.systems.versions --lock     # bring tests/requirements.txt up to date

It needs uv, which the dependency group `dev` installs, and `python3.11` and so on in the PATH.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tests.systems.distributions import APPLICATIONS, ROOT, build

UV: Final = (sys.executable, "-m", "uv", "--quiet")
PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14", "3.14t", "3.15")
RESOLUTIONS: Final = {"newest": "highest", "lowest": "lowest-direct"}
NOT_FREE_THREADED: Final = (
    "grpcio",
    "langgraph",
    "langgraph-checkpoint-sqlite",
    "psycopg2-binary",
    "pysqlite3-binary",
)
"""Packages without wheels for a free-threaded Python. The tests that need them are skipped."""
LIBRARY_TESTS: Final = ("tests", "--ignore=tests/project/test_benchmarks.py")
"""The arguments of pytest for all that needs no application. Some benchmarks run the agent."""
QUICK: Final = (
    "tests/compatibility",
    "tests/quorumkit",
    "tests/quorum/machine",
    "tests/quorum/net/test_tls.py",
    "tests/quorum/test_facades.py",
    "tests/quorum/test_metrics.py",
    "apps/patroni/tests/test_patroni.py",
    "tests/rumor/test_keyring.py",
    "tests/rumor/wire/test_codec.py",
    "apps/balancer/tests/test_adapters.py",
    "apps/agent/tests/cli/test_arguments.py",
    "apps/agent/tests/cli/test_keys.py",
    "apps/agent/tests/cli/test_setup.py",
    "apps/agent/tests/dns/test_dns.py",
    "apps/agent/tests/http/test_connection.py",
    "apps/agent/tests/http/test_kv.py",
    "tests/catalog/cluster/rpc/test_codec.py",
    "apps/agent/tests/test_patterns.py",
    "tests/docs/test_excerpts.py",
    "tests/docs/test_readme.py",
)
"""Tests of annotations, encodings, threads and child processes, and some for each library."""
EXAMPLES_NEED: Final = re.compile(
    r"^ *(from|import) (fastapi|grpc|httpx|pysyncobj|starlette)\b", re.MULTILINE
)
"""Finds the libraries of those examples that the wheel alone cannot run."""


def main(arguments: list[str] | None = None) -> int:
    """Write the lock file, check the wheel, or run the tests with each combination of versions."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.systems.versions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--lock", action="store_true", help="write tests/requirements.txt")
    parser.add_argument("--wheel", action="store_true", help="check the distributions")
    parser.add_argument("--quick", action="store_true", help="about a minute for each combination")
    parser.add_argument("--python", action="append", help="a version; default: all supported ones")
    parser.add_argument("--only", choices=RESOLUTIONS, help="default: newest and lowest")
    parser.add_argument("tests", nargs="*", help="arguments for pytest")
    options = parser.parse_args(arguments)
    if options.lock:
        return lock()
    pythons = options.python or PYTHONS
    if options.wheel:
        rows = {f"Python {python}, wheel": check_wheel(python, options.tests) for python in pythons}
    else:
        tests = [*options.tests, *(QUICK if options.quick else ())]
        rows = {
            f"Python {python}, {versions} versions": run_tests(python, versions, tests)
            for python in pythons
            for versions in ([options.only] if options.only else RESOLUTIONS)
        }
    for row, outcome in rows.items():
        print(f"{row}: {outcome}")
    return int(any(outcome != "passed" for outcome in rows.values()))


def lock() -> int:
    """Pin everything that the tests, the linters, Sphinx and the build use.

    Existing pins are kept if they are still allowed. Delete a line or the file to get newer ones.
    """
    command = [
        *UV, "pip", "compile", "--universal", "--python-version", PYTHONS[0], "--all-extras",
        "--group", "test", "--group", "lint", "--group", "docs", "--group", "release",
        "--no-annotate", "--no-emit-index-url",
        "--custom-compile-command", "python -m tests.systems.versions --lock",
        "--no-emit-package", "quorumkit", "--no-emit-package", "quorumkit-balancer",
        "--output-file", "tests/requirements.txt",
        "pyproject.toml", *(f"{app}/pyproject.toml" for app in APPLICATIONS), "-",
    ]  # fmt: skip
    ours = b"--editable .\n--editable apps/balancer"  # the applications must get these from here
    return subprocess.run(command, cwd=ROOT, input=ours, check=False).returncode


def run_tests(python: str, versions: str, tests: list[str]) -> str:
    """Run the tests in a fresh environment. `lowest` means the lowest release that has a wheel."""
    applications: tuple[str, ...] = APPLICATIONS
    library: tuple[str, ...] = ("tests",)
    if python.endswith("t"):  # RE2, which the agent needs, has no wheels for it
        applications = ("apps/balancer", "apps/patroni", "apps/sqlite")
        library = LIBRARY_TESTS
        tests = [test for test in tests if not test.startswith("apps/agent")]
    if not any(Path(ROOT, test.partition("::")[0]).exists() for test in tests if test):
        tests = [*tests, *library, *(f"{app}/tests" for app in applications)]
    with TemporaryDirectory(prefix="quorumkit-") as directory:
        interpreter, excluded = Path(directory, "bin", "python"), Path(directory, "excluded.txt")
        excluded.write_text("\n".join(NOT_FREE_THREADED if python.endswith("t") else ()))
        install = [
            *UV, "pip", "install", "--python", interpreter, "--resolution", RESOLUTIONS[versions],
            "--only-binary", ":all:", "--no-binary", "ydiff",  # Patroni needs it; it is pure Python
            "--excludes", excluded, "--editable", ".", "--requirements", "pyproject.toml",
            "--all-extras", "--group", "test", *(f"--editable={app}" for app in applications),
        ]  # fmt: skip
        steps = {
            f"there is no python{python}": new_environment(python, directory),
            "the installation failed": install,
            "the tests failed": [interpreter, "-m", "pytest", "--numprocesses=auto", *tests],
        }
        return follow(steps)


def check_wheel(python: str, tests: list[str]) -> str:
    """Build all distributions, and run the examples and tests with the library's wheel alone.

    The examples run before anything else is installed. The tests get the extras and their tools.
    """
    with TemporaryDirectory(prefix="quorumkit-") as directory:
        interpreter, dist = Path(directory, "bin", "python"), Path(directory, "dist")
        build(dist)
        (wheel,), excluded = dist.glob("quorumkit-*.whl"), Path(directory, "excluded.txt")
        excluded.write_text("\n".join(NOT_FREE_THREADED if python.endswith("t") else ()))
        install = [*UV, "pip", "install", "--python", interpreter, "--only-binary=:all:", wheel]
        steps: dict[str, list[object]] = {
            f"there is no python{python}": new_environment(python, directory),
            "the installation failed": install,
        }
        for program in [
            ROOT / "tests" / "systems" / "without_extras.py",
            *examples(Path(directory)),
        ]:
            steps[f"{program.name} failed"] = [interpreter, "-W", "error", program]
        steps["the installation for the tests failed"] = [
            *install, "--requirements", "pyproject.toml", "--all-extras", "--group", "test",
            "--constraints", "tests/requirements.txt", "--excludes", excluded,
        ]  # fmt: skip
        steps["the tests failed"] = [
            interpreter, "-m", "pytest", "--numprocesses=auto", *(tests or LIBRARY_TESTS),
        ]  # fmt: skip
        return follow(steps)


def examples(directory: Path) -> list[Path]:
    """Return the examples that need no other library; write those of the README to files."""
    blocks = r"(?s)<!-- example: (\w+) -->\n```python\n(.*?)```"
    for name, code in re.findall(blocks, (ROOT / "README.md").read_text()):
        (directory / f"readme_{name}.py").write_text(code)
    programs = [path for path in ROOT.glob("examples/*.py") if "\nPrints:\n" in path.read_text()]
    programs += directory.glob("readme_*.py")
    return sorted(path for path in programs if not EXAMPLES_NEED.search(path.read_text()))


def new_environment(python: str, directory: str) -> list[object]:
    """Return the command that makes an empty virtual environment."""
    return [f"python{python}", "-m", "venv", "--without-pip", directory]


def follow(steps: dict[str, list[object]]) -> str:
    """Run commands until one fails; return its key, or `passed`."""
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}
    for failure, command in steps.items():
        words = [str(word) for word in command]
        print("+", *words, flush=True)
        try:
            subprocess.run(words, cwd=ROOT, env=environment, check=True)
        except (OSError, subprocess.CalledProcessError):
            return failure
    return "passed"


if __name__ == "__main__":
    sys.exit(main())
