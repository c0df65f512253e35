"""Measures the workloads of one network, in a process that has its own namespaces."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations, product
from pathlib import Path
from typing import Final, TypeAlias

import trio
from attrs import asdict, frozen

from benchmarks.hosts import ISOLATED, Host, create_network
from benchmarks.network.delays import Delays
from benchmarks.network.workloads import MACHINES, SYNC_MS, WORKLOADS, Workload, round_trip_ms
from benchmarks.peers.etcd_server import etcd_command
from quorum._cli.bench_harness.cluster import Failed, Node, run_node
from quorum._cli.bench_harness.show import Progress
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tls.secret import FILE_VARIABLE, new_secret

FOLDER: Final = Path("/run")
"""A private file system in memory, which disappears with the namespaces."""
WAIT_SECONDS_MAX: Final = 60
"""How long an election may take, and how far a run may fall behind its schedule."""
WARM_UP: Final = 0.25
"""The calls before each measurement, as a part of it."""
RATE_MIN: Final = 25
"""Workloads with a lower rate run for longer, to collect as many samples as at this rate."""
Samples: TypeAlias = dict[str, dict[str, list[list[float]]]]
"""The latencies of each round in milliseconds, by workload name and system."""


@frozen
class Trial:
    """What to measure on one network."""

    network: str
    workloads: list[str]
    systems: list[str]
    rounds: int
    seconds: float

    def run(self) -> Samples:
        """Measure in a new process, which shows its progress."""
        # gRPC and etcd would try to reach the hosts through a proxy.
        variables = {
            name: text for name, text in os.environ.items() if not name.lower().endswith("_proxy")
        }
        done = subprocess.run(
            [*ISOLATED, sys.executable, "-m", __name__, json.dumps(asdict(self))],
            env=variables,
            stdout=subprocess.PIPE,
            check=False,
            start_new_session=True,  # Ctrl-C reaches only this process, which kills the other
        )
        if done.returncode:
            raise Failed(f"the network {self.network!r} could not be measured; see above")
        samples: Samples = json.loads(done.stdout)
        return samples


@frozen
class System:
    """A running cluster. Each attribute has an entry for each machine."""

    addresses: dict[str, str]
    embedded: dict[str, Node]
    clients: dict[str, Node]

    async def place_leader(self) -> None:
        """Wait for a leader, and move it to the machine `leader` if it is elsewhere."""
        with time_limit("electing the leader", WAIT_SECONDS_MAX):
            while True:
                for node in self.embedded.values():
                    if (await node.ask("lead", name="leader"))["done"]:
                        return
                await trio.sleep(0.1)

    async def latencies(self, workload: Workload, count: int, seed: int) -> list[float]:
        """Make `count` calls, and return the milliseconds from when each was due to its result."""
        caller = (self.embedded if workload.route == "embedded" else self.clients)[workload.machine]
        schedule = {"count": count, "rate": workload.rate, "seed": seed}
        call, server = workload.call, self.addresses[workload.server]
        with time_limit(workload.name, count / workload.rate + WAIT_SECONDS_MAX):
            if call == "watch":
                await caller.tell(cmd="watch", count=count, server=server)
                await caller.hear("watching")
                times = await self.clients["leader"].ask("arrive", call="write", schedule=schedule)
                times["ended"] = (await caller.hear("watch"))["ended"]
            else:
                times = await caller.ask("arrive", call=call, server=server, schedule=schedule)
        return [1000 * (end - due) for due, end in zip(times["due"], times["ended"], strict=True)]


@contextmanager
def time_limit(what: str, seconds: float) -> Iterator[None]:
    with trio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise Failed(f"{what} took over {seconds:.0f} s; try again when the machine is idle")


async def start_on(nursery: trio.Nursery, host: Host, *command: str) -> Node:
    argv = ["ip", "netns", "exec", host.name, *command]
    return Node(await nursery.start(run_node, argv), argv)


async def start_quorum(nursery: trio.Nursery, hosts: list[Host]) -> System:
    secret = FOLDER / "site.key"
    secret.touch(mode=0o600)
    secret.write_text(new_secret())
    python = "env", f"{FILE_VARIABLE}={secret}", sys.executable
    addresses = {host.name: f"{host.ip}:7000" for host in hosts}
    members = ",".join(map("=".join, addresses.items()))
    servers, clients = {}, {}
    for host in hosts:
        client = *python, "-m", "benchmarks.network.quorum_caller", addresses[host.name]
        server = *client, host.name, members, str(host.folder / "quorum")
        servers[host.name] = await start_on(nursery, host, *server)
        clients[host.name] = await start_on(nursery, host, *client)
    return System(addresses, servers, clients)


async def start_etcd(nursery: trio.Nursery, hosts: list[Host]) -> System:
    addresses = {host.name: f"{host.ip}:2379" for host in hosts}
    members = {host.name: f"{host.ip}:2380" for host in hosts}
    clients = {}
    for host in hosts:
        address = addresses[host.name]
        await start_on(nursery, host, *etcd_command(host.name, members, host.folder, address))
        client = sys.executable, "-m", "benchmarks.peers.etcd_caller", address
        clients[host.name] = await start_on(nursery, host, *client)
    return System(addresses, clients, clients)  # Python cannot embed etcd


async def measure(trial: Trial, hosts: list[Host]) -> Samples:
    """Run every workload on every system once per round, with the same arrivals."""
    workloads = [workload for workload in WORKLOADS if workload.name in trial.workloads]
    turns = list(product(workloads, trial.systems))
    samples: Samples = {name: {system: [] for system in trial.systems} for name in trial.workloads}
    progress, systems = Progress(len(trial.systems) + trial.rounds * len(turns)), {}
    async with background_tasks() as nursery:
        for name in trial.systems:
            progress.step(f"{name}: starting in three {trial.network}")
            systems[name] = await (start_etcd if name == "etcd" else start_quorum)(nursery, hosts)
            await systems[name].place_leader()
            for machine in MACHINES:  # every server answers, and reads will find a value
                await systems[name].latencies(Workload(trial.network, "write", machine), 1, seed=0)
        for seed in range(trial.rounds):
            for workload, name in turns:
                progress.step(f"{name}: {workload.name}")
                count = max(1, round(max(workload.rate, RATE_MIN) * trial.seconds))
                await systems[name].place_leader()
                found = await systems[name].latencies(workload, round(count * (1 + WARM_UP)), seed)
                samples[workload.name][name].append(found[-count:])
            turns.reverse()  # so that a steady drift favours no row and no system
    progress.close()
    return samples


def create_hosts(network: str) -> list[Host]:
    """Return the machines, with their links and disks."""
    create_network()
    hosts = [Host(name, number, FOLDER) for number, name in enumerate(MACHINES, start=1)]
    delays = Delays()
    for first, second in combinations(hosts, 2):
        delays.link(first, second, round_trip_ms(network, first.name, second.name) / 1000)
    delays.replace_syncs(SYNC_MS / 1000)
    delays.start()
    return hosts


if __name__ == "__main__":
    given = Trial(**json.loads(sys.argv[1]))
    try:
        print(json.dumps(trio.run(measure, given, create_hosts(given.network))))
    except Failed as error:
        sys.exit(f"error: {error}")
