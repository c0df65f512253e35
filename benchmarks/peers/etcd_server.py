"""Finds and configures the etcd server that the benchmarks compare with."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path


def find_etcd() -> str | None:
    """Prefer the release that `build etcd` compiles, because distributions package old ones."""
    return shutil.which(Path(__file__).parent / "bin" / "etcd-server") or shutil.which("etcd")


def etcd_command(name: str, members: Mapping[str, str], data_dir: Path, clients: str) -> list[str]:
    """Return the command for one member with default settings. All addresses are HOST:PORT."""
    return [
        str(find_etcd()),
        f"--name={name}",
        f"--data-dir={data_dir}/etcd",
        f"--initial-cluster={','.join(f'{member}=http://{at}' for member, at in members.items())}",
        f"--listen-peer-urls=http://{members[name]}",
        f"--initial-advertise-peer-urls=http://{members[name]}",
        f"--listen-client-urls=http://{clients}",
        f"--advertise-client-urls=http://{clients}",
    ]


def describe_etcd() -> str:
    """Return a sentence with the version of the installed server."""
    output = subprocess.check_output([str(find_etcd()), "--version"], text=True)
    return f"The etcd version is {output.splitlines()[0].split()[-1]}."
