"""Compare the registry's writes between commits, with and without access control.

    python benchmarks/experiments/write_path.py f0d54602 HEAD

Three servers and a client agent each have a process. The commits take turns, and each row shows
the writes per second, the CPU time of all four processes for one write, and the ratio of the rate
to that of the first commit. A directory with the packages can stand for a commit.
"""

import json
import logging
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import Any

import psutil
import trio

import catalog
import quorum

SECONDS, ROUNDS, CALLERS = 0.7, 3, (1, 64)


async def write(registry: catalog.Catalog, callers: int) -> tuple[int, float]:
    """Return the number of writes, and the seconds that they took."""
    count, began = 0, time.perf_counter()

    async def call(key: str) -> None:
        nonlocal count
        while not count or time.perf_counter() < began + SECONDS:
            await registry.put(key, b"%d" % count)
            count += 1

    async with trio.open_nursery() as nursery:
        for number in range(callers):
            nursery.start_soon(call, f"key{number}")
    return count, time.perf_counter() - began


async def run_node(name: str, directory: str, token: str, *join: str) -> None:
    """Print the address and the leader, and then write once for each line of input."""
    logging.disable(logging.WARNING)
    settings: dict[str, Any] = {"join": join, "raft": quorum.Config(election_timeout=1.5)}
    if token:
        settings["acl"] = catalog.AccessConfig(enabled=True, initial_management=token)
    if name != "agent":
        settings |= {"server": True, "bootstrap_expect": 3}
    config = catalog.AgentConfig(name, bind="127.0.0.1:0", data_dir=directory, **settings)
    async with catalog.open_catalog(config) as node:
        print(node.address, flush=True)
        print(await node.wait_leader(), flush=True)
        registry = node.with_token(token) if token else node
        while line := await trio.to_thread.run_sync(sys.stdin.readline):
            print(json.dumps(await write(registry, int(line))), flush=True)


def start_cluster(stack: ExitStack, source: str, token: str) -> dict[str, Any]:
    """Return the processes by their role."""
    root = stack.enter_context(tempfile.TemporaryDirectory())
    if not Path(source).is_dir():
        archive = subprocess.check_output(["git", "archive", source, "src"])
        subprocess.run(["tar", "-xC", root], input=archive, check=True)
        source = f"{root}/src"
    nodes, join = {}, list[str]()
    for name in ("a", "b", "c", "agent"):
        line = [sys.executable, __file__, "--node", name, f"{root}/{name}", token, *join]
        pipe, variables = subprocess.PIPE, os.environ | {"PYTHONPATH": source}
        node = psutil.Popen(line, stdin=pipe, stdout=pipe, text=True, env=variables)
        nodes[name] = stack.enter_context(node)
        stack.callback(node.kill)
        join.append(node.stdout.readline().strip())
    *_, leader = [node.stdout.readline().strip() for node in nodes.values()]
    time.sleep(1)  # the leader creates the token
    in_order = nodes.pop(leader), *nodes.values()
    return dict(zip(("leader", "follower", "other", "agent"), in_order, strict=True))


def measure(cluster: dict[str, Any], place: str, callers: int) -> tuple[float, float]:
    """Return the writes per second, and the CPU microseconds for one."""

    def cpu() -> Any:
        return sum(sum(node.cpu_times()[:2]) for node in cluster.values())

    before = cpu()
    print(callers, file=cluster[place].stdin, flush=True)
    count, seconds = json.loads(cluster[place].stdout.readline())
    return count / seconds, (cpu() - before) / count * 1e6


def compare(sources: list[str], token: str) -> None:
    with ExitStack() as stack:
        clusters = [start_cluster(stack, source, token) for source in sources]
        print("with" if token else "without", "access control:", *sources)
        for place, callers in product(("leader", "follower", "agent"), CALLERS):
            rounds = [[measure(one, place, callers) for one in clusters] for _ in range(ROUNDS)]
            medians = [sorted(runs)[ROUNDS // 2] for runs in zip(*rounds, strict=True)]
            cells = (
                f"{rate:6.0f}/s {cpu:5.0f} µs {rate / medians[0][0]:.2f}" for rate, cpu in medians
            )
            print(f"{place:8} {callers:2} callers", *cells, sep=" | ", flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "--node":
        trio.run(lambda: run_node(*sys.argv[2:]))
    else:
        compare(sys.argv[1:], "")
        compare(sys.argv[1:], "root")
