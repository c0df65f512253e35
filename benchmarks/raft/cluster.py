"""The node programs for raw proposals, ours and the peers'.

`quorum._cli.bench_harness.cluster` runs them.

You can compare any implementation, in any language, with ours in interleaved runs. It only has to
handle the commands that `benchmarks/node.py` describes.
"""

from __future__ import annotations

import argparse
import shlex
import sys
from pathlib import Path

from quorum._cli.bench_harness.cluster import Program

__all__ = ["OURS", "add_against", "go_peer", "parse_peer", "python_peer"]

BENCHMARKS = Path(__file__).parents[1]
OURS = Program("quorum", (sys.executable, str(BENCHMARKS / "node.py")))
GO_PEERS = ("hashicorp", "etcd")
PEERS = {
    "pysyncobj": ("pysyncobj_node", "--period=0.001"),
    "pysyncobj-single": ("pysyncobj_node", "--single"),
}


def python_peer(name: str, module: str, *flags: str) -> Program:
    """Return a program in `benchmarks/peers`."""
    return Program(name, (sys.executable, "-m", f"benchmarks.peers.{module}", *flags))


def go_peer(name: str) -> Program:
    """Return a program that `benchmarks/peers/build` makes."""
    return Program(name, (str(BENCHMARKS / "peers" / "bin" / name),))


def parse_peer(text: str) -> Program:
    """Read the name of a known peer, or `NAME=COMMAND` for a node program of your own."""
    name, equals, command = text.partition("=")
    if equals and name and command:
        return Program(name, tuple(shlex.split(command)))
    if text in GO_PEERS:
        if not Path(go_peer(text).argv[0]).exists():
            raise argparse.ArgumentTypeError(f"first run `benchmarks/peers/build {text}`")
        return go_peer(text)
    if text not in PEERS:
        known = ", ".join([*GO_PEERS, *PEERS])
        raise argparse.ArgumentTypeError(f"write NAME=COMMAND, or one of: {known}")
    return python_peer(text, *PEERS[text])


def add_against(parser: argparse.ArgumentParser) -> None:
    """Add the option that names peers."""
    parser.add_argument(
        "--against",
        type=parse_peer,
        action="append",
        default=[],
        metavar="PEER",
        help=f"{', '.join([*GO_PEERS, *PEERS])}, or NAME=COMMAND of a node program; repeatable",
    )
