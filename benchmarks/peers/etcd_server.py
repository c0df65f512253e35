"""Finds the etcd server that the benchmarks compare with."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path


def find_etcd() -> str | None:
    """Prefer the release that `build etcd` compiles, because distributions package old ones."""
    return shutil.which(Path(__file__).parent / "bin" / "etcd-server") or shutil.which("etcd")


def describe_etcd() -> str:
    """Return a sentence with the version of the installed server."""
    output = subprocess.check_output([str(find_etcd()), "--version"], text=True)
    return f"The etcd version is {output.splitlines()[0].split()[-1]}."
