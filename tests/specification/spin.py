"""Runs the Spin model checker on the Promela files of this folder."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

FOLDER = Path(__file__).parent

MEMORY_MB_MAX = 4000
"""A search that needs more memory is incomplete, and fails."""

needs_spin = pytest.mark.skipif(
    not (shutil.which("spin") and shutil.which("gcc")),
    reason="the specification needs `spin` and `gcc`: apt-get install spin gcc",
)


def _run(*command: str | Path, cwd: Path, stdin: str = "", check: bool = True) -> str:
    done = subprocess.run(
        command, cwd=cwd, input=stdin, capture_output=True, text=True, check=False
    )
    assert not (check and done.returncode), done.stdout + done.stderr
    return done.stdout


def search(options: str, build: Path) -> tuple[str, str]:
    """Search `check.pml` with these macros. Return the violated property, or "", and a report.

    After a violation, the report lists the steps of a shortest counter-example.
    """
    macros = [f"-D{option}" for option in options.split()]
    for path in FOLDER.glob("*.pml"):
        shutil.copy(path, build)
    _run("spin", *macros, "-a", "check.pml", cwd=build)
    flags = "-w", "-O1", "-DSAFETY", "-DNOREDUCE", "-DBFS", f"-DMEMLIM={MEMORY_MB_MAX}"
    _run("gcc", *flags, "-o", "pan", "pan.c", cwd=build)
    report = _run(build / "pan", "-n", "-w24", cwd=build)
    if not (build / "check.pml.trail").exists():
        assert "errors: 0" in report, report
        assert "not completed" not in report, report
        return "", re.findall(r"\d+ states, stored", report)[0]
    replay = _run("spin", *macros, "-t", "-T", "check.pml", cwd=build, check=False)
    line = int(re.findall(r"raft\.pml:(\d+), Error: assertion violated", replay)[0])
    assertion = (FOLDER / "raft.pml").read_text().splitlines()[line - 1]
    steps = re.findall(r"(?m)^[a-z_]+(?: \d+)+$", replay)
    return re.findall(r"/\* (.*) \*/", assertion)[0], ", ".join(steps)


def follow(records: str, *, terms: int, indexes: int) -> str:
    """Give these records to `trace.pml`, and return Spin's output."""
    macros = f"-DTERMS={terms}", f"-DINDEXES={indexes}"
    with TemporaryDirectory() as own:  # Spin's temporary file has a fixed name, in its `cwd`
        return _run(
            "spin", *macros, FOLDER / "trace.pml", cwd=Path(own), stdin=records, check=False
        )
