"""Three servers and a client agent, ours or Consul's, driven through Consul's interfaces."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPMessage
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from attrs import define, field, frozen

from quorum._cli.bench_harness.cluster import Failed
from quorumkit import free_ports

LOAD = Path(__file__).resolve().parents[1] / "peers" / "bin" / "consul-load"
CONNECTIONS_MAX = 8192
PATIENCE = 60.0
MANAGEMENT_TOKEN = "9d1c5c0e-6f0a-4b6e-8a51-0b1f4a7c2d33"


@frozen
class Node:
    """The name and the ports of an agent. Only Consul has a port of its own for Raft."""

    name: str
    is_server: bool
    http: int
    dns: int
    gossip: int
    raft: int


@frozen
class Sizes:
    """The seconds of a measurement and of its warm-up, and the numbers for `watch-service`."""

    seconds: float
    warm: float
    watchers: int
    changes: int


Command = Callable[[Node, list[str], Path, bool], list[str]]
"""Takes a node, the seeds, its directory and whether it has access control."""


def our_command(
    node: Node,
    seeds: list[str],
    data: Path,
    acl: bool,  # noqa: FBT001
    python: str = sys.executable,
) -> list[str]:
    """Write our settings: the defaults, except that one client may have many connections."""
    settings: dict[str, Any] = {
        "name": node.name,
        "data_dir": str(data),
        "bind": at(node.gossip),
        "http": at(node.http),
        "dns": at(node.dns),
        "join": seeds,
        "log_level": "error",
        "http_settings.connections_max": CONNECTIONS_MAX,
        "http_settings.connections_per_client_max": CONNECTIONS_MAX,
    }
    if node.is_server:
        settings |= {"server": True, "bootstrap_expect": 3}
    if acl:
        secret = "initial_management" if node.is_server else "agent"
        settings |= {"acl.enabled": True, "acl.default_policy": "deny"}
        settings[f"acl.{secret}"] = MANAGEMENT_TOKEN
    path = data.with_suffix(".toml")
    path.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
    return [python, "-m", "catalog_agent", "agent", "--config", str(path)]


def consul_command(node: Node, seeds: list[str], data: Path, acl: bool) -> list[str]:  # noqa: FBT001
    """Write Consul's settings, with the `raft_multiplier` that its makers advise for production."""
    ports = {"http": node.http, "dns": node.dns, "serf_lan": node.gossip, "server": node.raft}
    settings: dict[str, Any] = {
        "node_name": node.name,
        "data_dir": str(data),
        "bind_addr": "127.0.0.1",
        "ports": ports | {"serf_wan": -1},
        "retry_join": seeds,
        "retry_interval": "1s",
        "log_level": "err",
        "disable_update_check": True,
        "performance": {"raft_multiplier": 1},
        "limits": {"http_max_conns_per_client": CONNECTIONS_MAX},
    }
    if node.is_server:
        settings |= {"server": True, "bootstrap_expect": 3}
    if acl:
        tokens = {"master": MANAGEMENT_TOKEN, "agent": MANAGEMENT_TOKEN}
        settings["acl"] = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    path = data.with_suffix(".json")
    path.write_text(json.dumps(settings))
    return ["consul", "agent", "-config-file", str(path)]


def build_load_generator() -> None:
    """Compile the program that `Cluster.load` runs, unless it exists."""
    if LOAD.exists():
        return
    if not shutil.which("go"):
        raise Failed("the load generator is written in Go: install Go, and run this again")
    subprocess.run([LOAD.parents[1] / "build", LOAD.name], check=True)


def at(port: int) -> str:
    return f"127.0.0.1:{port}"


@define
class Cluster:
    """Running agents; the first three are the servers."""

    nodes: list[Node]
    sizes: Sizes
    token: str
    processes: dict[Path, subprocess.Popen[bytes]] = field(factory=dict)
    """The processes by their log files."""
    leader: Node = field(init=False)
    follower: Node = field(init=False)

    @property
    def agent(self) -> Node:
        """A client agent."""
        return self.nodes[-1]

    def ask(self, node: Node, path: str, body: Any = None) -> Any:
        """Make one request, a PUT if it has a body, and return the decoded answer."""
        _, answer = self.fetch(node, path, body)
        return json.loads(answer) if answer else None

    def fetch(self, node: Node, path: str, body: Any = None) -> tuple[HTTPMessage, bytes]:
        """Like `ask`, but return the headers and the bytes of the answer."""
        method, data = ("GET", None) if body is None else ("PUT", json.dumps(body))
        try:
            with closing(HTTPConnection(at(node.http), timeout=PATIENCE)) as connection:
                connection.request(method, f"/v1/{path}", data, {"X-Consul-Token": self.token})
                response = connection.getresponse()
                answer = response.read()
        except (OSError, HTTPException) as error:
            raise Failed(f"{path}: {error!r}") from None
        if response.status != 200:
            raise Failed(f"{path}: status {response.status}: {answer[:200]!r}")
        return response.headers, answer

    def start(self, log: Path, line: Any) -> None:
        """Start an agent that appends to this log file."""
        environment = {**os.environ, "CHECKPOINT_DISABLE": "1"}
        with log.open("ab") as file:
            self.processes[log] = subprocess.Popen(line, stdout=file, stderr=file, env=environment)

    def restart(self, node: Node) -> None:
        """Kill an agent, and start it again with its data."""
        log = next(log for log in self.processes if log.stem == node.name)
        self.kill(log)
        self.start(log, self.processes[log].args)

    def kill(self, log: Path) -> None:
        """Kill the agent with this log file, and wait until it has ended."""
        self.processes[log].kill()
        self.processes[log].wait()

    def load(self, mode: str = "http", **job: Any) -> dict[str, float]:
        """Run the load generator, which checks each answer; `job` has the fields of its `job`."""
        usual = {"Mode": mode, "Conns": 16, "Warm": self.sizes.warm, "Secs": self.sizes.seconds}
        pids = {"all": [process.pid for process in self.processes.values()]}
        line = [str(LOAD), json.dumps(usual | {"Pids": pids} | job)]
        done = subprocess.run(line, capture_output=True, text=True, check=False)
        result: dict[str, Any] = json.loads(done.stdout or "{}") or {"error": done.stderr}
        if "error" in result:
            raise Failed(result["error"])
        return result

    def wait(self, what: str, is_ready: Callable[[], object]) -> None:
        """Poll until the function returns a true value."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            for log, process in self.processes.items():
                if process.poll() is not None:
                    raise Failed(f"{log.stem} has ended: {log.read_text()[-500:]}")
            with suppress(Failed):
                if is_ready():
                    return
            time.sleep(0.02)
        raise Failed(f"waited in vain for {what}")

    def settle(self) -> None:
        """Wait until three voters agree on a leader."""
        servers = self.nodes[:3]

        def have_agreed() -> bool:
            leader, *others = {self.ask(node, "status/leader") for node in servers}
            if others or not leader:
                return False
            self.leader, self.follower, _ = sorted(
                servers, key=lambda node: leader not in (at(node.gossip), at(node.raft))
            )
            members = self.ask(self.leader, "operator/raft/configuration")["Servers"]
            return all(member["Voter"] for member in members) and len(members) == len(servers)

        self.wait("three voters and a leader", have_agreed)


@contextmanager
def open_cluster(
    command: Command, sizes: Sizes, *, acl: bool, clients: int = 1
) -> Iterator[Cluster]:
    """Start a new cluster, and kill it when the block ends."""
    nodes = [Node(f"n{number}", number < 3, *free_ports(4)) for number in range(3 + clients)]
    cluster = Cluster(nodes, sizes, MANAGEMENT_TOKEN if acl else "")
    with TemporaryDirectory(prefix="benchmark-consul-") as directory, ExitStack() as stack:
        for node in nodes:
            seeds = [at(other.gossip) for other in nodes[:3] if other is not node]
            line = command(node, seeds, Path(directory, node.name), acl)
            log = Path(directory, f"{node.name}.log")
            cluster.start(log, line)
            stack.callback(cluster.kill, log)
        cluster.settle()
        cluster.wait(
            "all nodes", lambda: len(cluster.ask(cluster.agent, "catalog/nodes")) == len(nodes)
        )
        yield cluster
