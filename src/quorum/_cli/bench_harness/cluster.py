"""Runs node programs as processes on loopback and controls them with JSON lines.

A node program, in any language, takes `--id I --peers HOST:PORT,... --dir D`. It reads commands
from standard input, prints events to standard output, and exits at end of input:

    at the start                                       {"ev": "ready"}
    {"cmd": "role"}                                    {"ev": "role", "leader": true}
    {"cmd": "load", "c": 16, "warm": 1, "secs": 3}     the three events of the module `load`

A program may support additional commands and fields. It reports errors as {"ev": "failed", "text":
T}.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import trio
from attrs import define, field, frozen

from quorum._variables import PREFIX
from quorumkit._net.ports import free_ports
from quorumkit._system import NEW_PROCESS_GROUP, temporary_root
from quorumkit._tasks.nursery import background_tasks

READY_SECONDS_MAX: Final = 60.0
"""The timeout for a program's start and for the first election; generous for busy machines."""
HINT_SECONDS: Final = 10.0
"""After this time the user is told which program is not ready yet."""
START_SECONDS: Final = 3.0
"""The usual time until a new cluster has a leader, for estimates."""


class Failed(Exception):
    """Something cannot be measured. The text is for the user."""


class NodeCommandFailed(Failed):
    """A node responded to a command with an error. It still accepts commands."""


@frozen
class Program:
    """The command that starts one kind of node."""

    name: str
    argv: tuple[str, ...]


@define(eq=False)
class Node:
    """One node process and its unread output."""

    process: trio.Process
    argv: Sequence[str]
    pids: Sequence[int] = ()
    """The IDs of the node's processes, once it is ready."""
    _unread_output: bytes = field(init=False, default=b"")

    async def wait_ready(self) -> None:
        """Wait until the process accepts commands; raise `Failed` if that takes too long."""
        message = f'`{shlex.join(self.argv)}` has not printed the line {{"ev": "ready"}}'
        for seconds in (HINT_SECONDS, READY_SECONDS_MAX - HINT_SECONDS):
            with trio.move_on_after(seconds):
                self.pids = (await self.hear("ready")).get("pids", [self.process.pid])
                return
            if seconds == HINT_SECONDS:
                sys.stderr.write(f"{message} yet\n")
        raise Failed(f"{message} within {READY_SECONDS_MAX:g} s")

    async def replace(self, process: trio.Process) -> None:
        """Continue with a new process, and wait until it is ready."""
        self.process = process
        self._unread_output = b""
        await self.wait_ready()

    async def tell(self, **command: object) -> None:
        """Send a command."""
        assert self.process.stdin is not None
        with suppress(trio.BrokenResourceError):  # `hear` reports that the process has ended
            await self.process.stdin.send_all(json.dumps(command).encode() + b"\n")

    async def hear(self, *events: str) -> dict[str, Any]:
        """Return the next event of one of these kinds, and skip all others."""
        assert self.process.stdout is not None
        while True:
            while b"\n" in self._unread_output:
                line, _, self._unread_output = self._unread_output.partition(b"\n")
                message: dict[str, Any] = json.loads(line) if line.startswith(b"{") else {}
                if message.get("ev") in events:
                    return message
                if message.get("ev") == "failed":
                    raise NodeCommandFailed(message["text"])
            data = await self.process.stdout.receive_some()
            if not data:
                raise Failed(f"`{shlex.join(self.argv)}` has ended before it answered")
            self._unread_output += data

    async def ask(self, cmd: str, **fields: object) -> dict[str, Any]:
        """Send a command, and return the event of the same name."""
        await self.tell(cmd=cmd, **fields)
        return await self.hear(cmd)

    def cpu(self) -> float:
        """Return the node's user and system CPU time in seconds; 0 except on Linux.

        Raises `Failed` if it has exited, because figures without it would be wrong.
        """
        if (status := self.process.poll()) is not None:
            raise Failed(f"`{shlex.join(self.argv)}` has ended with status {status} during the run")
        if sys.platform != "linux":
            return 0.0
        ticks = 0
        for pid in self.pids:
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")


@define(eq=False)
class Cluster:
    """Nodes that have a leader."""

    program: Program
    addresses: list[str]
    nodes: list[Node]
    leader: Node
    _nursery: trio.Nursery
    _clients: dict[tuple[Node, int], Node] = field(factory=dict)
    """The processes of the clients, by the server whose address they were given, and a number."""

    async def find_leader(self) -> None:
        """Poll the running nodes until one leads and has applied an entry."""
        with trio.move_on_after(READY_SECONDS_MAX):
            while True:
                for node in self.nodes:
                    if (await node.ask("role"))["leader"]:
                        self.leader = node
                        return
                await trio.sleep(0.05)
        raise Failed(f"{self.program.name} has elected no leader within {READY_SECONDS_MAX:g} s")

    async def node_at(self, place: str) -> Node:
        """Return the current `leader`, a `follower`, or a `client` of the leader.

        A client is another process of the program, which gets only `--connect HOST:PORT`.
        """
        await self.find_leader()
        if place == "leader":
            return self.leader
        if place == "follower":
            return next(node for node in self.nodes if node is not self.leader)
        return await self.client_of(self.leader, 0)

    async def client_of(self, server: Node, number: int) -> Node:
        """Start a client unless it is running. The `role` event may give the address to use."""
        if (server, number) not in self._clients:
            role = await server.ask("role")
            address = role.get("address", self.addresses[self.nodes.index(server)])
            argv = [*self.program.argv, "--connect", address]
            self._clients[server, number] = Node(await self._nursery.start(run_node, argv), argv)
            await self._clients[server, number].wait_ready()
        return self._clients[server, number]

    async def restart(self, node: Node) -> None:
        """Start a killed node again in its old directory."""
        await node.replace(await self._nursery.start(run_node, node.argv))

    async def measure(self, cmd: str, at: str = "leader", **fields: object) -> dict[str, Any]:
        """Run a closed loop at a node; return its result with the CPU time of all servers."""
        node = await self.node_at(at)
        await node.tell(cmd=cmd, **fields)
        await node.hear("begin")
        before = sum(server.cpu() for server in self.nodes)
        await node.hear("end")
        used = sum(server.cpu() for server in self.nodes) - before
        result = await node.hear("result")
        return {**result, "cpu_ms_per_op": used * 1e3 / max(1, result["ops"])}


@asynccontextmanager
async def open_cluster(
    program: Program, *, nodes: int = 3, options: Sequence[str] = (), parent: Path | None = None
) -> AsyncIterator[Cluster]:
    """Start a cluster in a new directory below `parent`; on exit it is killed and removed."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(nodes)]
    with tempfile.TemporaryDirectory(prefix="quorum-bench-", dir=parent) as directory:
        async with background_tasks() as nursery:
            started: list[Node] = []
            for index in range(nodes):
                home = Path(directory) / str(index)
                home.mkdir()
                argv = [*program.argv, "--id", str(index), "--peers", ",".join(addresses)]
                argv += ["--dir", str(home), *options]
                started.append(Node(await nursery.start(run_node, argv), argv))
            for node in started:
                await node.wait_ready()
            cluster = Cluster(program, addresses, started, started[0], nursery)
            await cluster.find_leader()
            await trio.sleep(0.3)  # let the followers learn of the leader
            yield cluster


async def run_node(
    argv: Sequence[str], task_status: trio.TaskStatus[trio.Process] = trio.TASK_STATUS_IGNORED
) -> None:
    """Run one process until cancelled, and show its error output if it had an exception."""
    # The variables may describe a real server on this machine, with its port.
    variables = {name: text for name, text in os.environ.items() if not name.startswith(PREFIX)}
    with tempfile.TemporaryFile("w+", errors="replace", dir=temporary_root()) as errors:
        try:
            await trio.run_process(  # type: ignore[call-overload,unused-ignore]
                argv,
                env=variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                check=False,  # nodes are killed on purpose
                deliver_cancel=_kill,
                task_status=task_status,
                start_new_session=True,  # Ctrl-C reaches only this process, which then tidies up
                creationflags=NEW_PROCESS_GROUP,
            )
        finally:
            errors.seek(0)
            if "Traceback" in (text := errors.read()):
                sys.stderr.write(text[-4000:])


async def _kill(process: trio.Process) -> None:
    """Kill a node with the processes that it has started."""
    if hasattr(os, "killpg"):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
    process.kill()
