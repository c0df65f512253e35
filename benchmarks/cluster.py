"""The harness for all cluster benchmarks: node programs on loopback, driven by JSON lines.

A node program takes `--id I --peers host:port,... --dir D` and answers commands as
`benchmarks/node.py` does; so any implementation, in any language, can be measured against ours, in
turn and in the same run.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shlex
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import trio
from attrs import define, field, frozen

HERE = Path(__file__).parent
READY_SECONDS_MAX = 180.0
"""The timeout for a cluster's first election. Python starts slowly on a busy machine."""
PORTS = range(10_000, 20_000)
"""They are below the ephemeral ports, so no connection takes one while its node is starting."""
_next_ports = cycle(random.sample(PORTS, len(PORTS)))


@frozen
class Program:
    """The command that starts one kind of node."""

    name: str
    argv: tuple[str, ...]

    @classmethod
    def parse(cls, text: str) -> Program:
        """Read the name of a known peer, or `NAME=COMMAND` for a node program of your own."""
        name, equals, command = text.partition("=")
        if equals and name and command:
            return cls(name, tuple(shlex.split(command)))
        if text in GO_PEERS:
            path = HERE / "peers" / "bin" / text
            if not path.exists():
                raise argparse.ArgumentTypeError(f"first run `benchmarks/peers/build {text}`")
            return cls(text, (str(path),))
        if text not in PEERS:
            known = ", ".join([*GO_PEERS, *PEERS])
            raise argparse.ArgumentTypeError(f"write NAME=COMMAND, or one of: {known}")
        program, *flags = PEERS[text]
        return cls(text, (sys.executable, str(HERE / "peers" / program), *flags))


def add_against(parser: argparse.ArgumentParser) -> None:
    """Add the option that names peers."""
    parser.add_argument(
        "--against",
        type=Program.parse,
        action="append",
        default=[],
        metavar="PEER",
        help=f"{', '.join([*GO_PEERS, *PEERS])}, or NAME=COMMAND of a node program; repeatable",
    )


OURS = Program("quorum", (sys.executable, str(HERE / "node.py")))
GO_PEERS = ("hashicorp", "etcd")
PEERS = {
    "pysyncobj": ("pysyncobj_node.py",),
    "pysyncobj-single": ("pysyncobj_node.py", "--single"),
}


@define(eq=False)
class Node:
    """One node process and its unread output."""

    process: trio.Process
    argv: Sequence[str]
    pids: Sequence[int] = ()
    """All of its processes, once it is ready."""
    _pending: bytes = field(init=False, default=b"")

    async def get_ready(self) -> None:
        """Wait until the process accepts commands."""
        self.pids = (await self.hear("ready")).get("pids", [self.process.pid])

    async def tell(self, **command: object) -> None:
        """Send a command."""
        assert self.process.stdin is not None
        await self.process.stdin.send_all(json.dumps(command).encode() + b"\n")

    async def hear(self, *events: str) -> dict[str, Any]:
        """Return the next message of one of these kinds, and skip all others."""
        assert self.process.stdout is not None
        while True:
            while b"\n" in self._pending:
                line, _, self._pending = self._pending.partition(b"\n")
                message: dict[str, Any] = json.loads(line)
                if message["ev"] in events:
                    return message
            data = await self.process.stdout.receive_some()
            if not data:
                raise SystemExit("a node ended before it answered; run it alone to see why")
            self._pending += data

    def drop(self) -> None:
        """Discard the output from before a restart."""
        self._pending = b""

    def cpu(self) -> float:
        """Return the node's user and system CPU time in seconds."""
        ticks = 0
        for pid in self.pids:
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")


@define(eq=False)
class Cluster:
    """Nodes that have a leader."""

    nodes: list[Node]
    leader: Node
    _nursery: trio.Nursery

    async def find_leader(self) -> None:
        """Poll the running nodes until one leads and has applied an entry."""
        while True:
            for node in self.nodes:
                await node.tell(cmd="role")
                if (await node.hear("role"))["leader"]:
                    self.leader = node
                    return
            await trio.sleep(0.05)

    async def restart(self, node: Node) -> None:
        """Restart a killed node in its old directory."""
        node.process = await self._nursery.start(run_node, node.argv)
        node.drop()
        await node.get_ready()

    async def applied(self, node: Node) -> int:
        """Return the number of commands that a node has applied."""
        await node.tell(cmd="role")
        return int((await node.hear("role"))["applied"])

    async def measure(self, command: str, **arguments: object) -> dict[str, Any]:
        """Run a closed loop at the leader; return its result with the CPU time of all nodes."""
        await self.leader.tell(cmd=command, **arguments)
        await self.leader.hear("begin")
        before = sum(node.cpu() for node in self.nodes)
        await self.leader.hear("end")
        used = sum(node.cpu() for node in self.nodes) - before
        result = await self.leader.hear("result")
        return {**result, "cpu_ms_per_op": used * 1e3 / max(1, result["ops"])}


@asynccontextmanager
async def open_cluster(
    program: Program, *, nodes: int = 3, options: Sequence[str] = ()
) -> AsyncIterator[Cluster]:
    """Start a fresh cluster in fresh directories; on exit it is killed and removed."""
    addresses = ",".join(f"127.0.0.1:{port}" for port in free_ports(nodes))
    with tempfile.TemporaryDirectory(prefix="quorum-benchmark-") as directory:
        async with trio.open_nursery() as nursery:
            started: list[Node] = []
            for index in range(nodes):
                home = Path(directory) / str(index)
                home.mkdir()
                argv = [*program.argv, "--id", str(index), "--peers", addresses]
                argv += ["--dir", str(home), *options]
                started.append(Node(await nursery.start(run_node, argv), argv))
            with trio.fail_after(READY_SECONDS_MAX):
                for node in started:
                    await node.get_ready()
                cluster = Cluster(started, started[0], nursery)
                await cluster.find_leader()
            await trio.sleep(0.3)  # let the followers learn of the leader
            yield cluster
            nursery.cancel_scope.cancel()


async def run_node(
    argv: Sequence[str], task_status: trio.TaskStatus[trio.Process] = trio.TASK_STATUS_IGNORED
) -> None:
    """Run one process until cancelled, and show its error output if it had an exception."""
    with tempfile.TemporaryFile("w+", errors="replace") as errors:
        try:
            await trio.run_process(
                argv,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                check=False,  # nodes are killed on purpose
                deliver_cancel=_kill,
                task_status=task_status,
            )
        finally:
            errors.seek(0)
            if "Traceback" in (text := errors.read()):
                print(text[-4000:], file=sys.stderr)


async def _kill(process: trio.Process) -> None:
    process.kill()


def free_ports(count: int) -> list[int]:
    """Return free ports, which differ from those of recent calls."""
    ports: list[int] = []
    for port in islice(_next_ports, len(PORTS)):
        if len(ports) == count:
            return ports
        with (
            suppress(OSError),
            socket.socket() as tcp,
            socket.socket(type=socket.SOCK_DGRAM) as udp,
        ):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            ports.append(port)
    raise SystemExit(f"fewer than {count} ports are free in {PORTS}")
