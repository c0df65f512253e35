"""The simplest way to install each system that the benchmarks compare with."""

from __future__ import annotations

import shlex
import sys

PIP_INSTALL = f"{shlex.quote(sys.executable)} -m pip install"
"""A bare `pip` would be the wrong one unless the environment is activated."""
HINTS = {
    "etcd": f"`benchmarks/peers/build etcd`, which needs Go, and `{PIP_INSTALL} aetcd`",
    "PySyncObj": f"`{PIP_INSTALL} pysyncobj`",
    "Consul": "`conda install -c conda-forge consul`, or put HashiCorp's binary on the PATH",
    "dqlite": "`sudo apt install go-dqlite`",
    "PostgreSQL": f"`sudo apt install postgresql` and `{PIP_INSTALL} psycopg2-binary`",
    "hashicorp": "`benchmarks/peers/build hashicorp`, which needs Go",
    "memberlist": "`benchmarks/peers/build memberlist`, which needs Go",
}


def report_missing(peer: str) -> None:
    """Say how to install a peer. Call this before measuring, so that nobody waits in vain."""
    print(f"{peer} is not installed. To compare with it, run {HINTS[peer]}.", file=sys.stderr)
