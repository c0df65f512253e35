"""`examples/gpus.py` is a whole registry in one class."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest
import trio

import catalog
from catalog import Refused
from catalog.testing import open_cluster
from examples import gpus
from examples.gpus import Gpus, Worker, stay_listed

EXAMPLE = Path(gpus.__file__)

RUN_A_WORKER = """
import asyncio
from catalog import AgentConfig
from catalog.aio import connect, open_catalog
from examples.gpus import Gpus, main

async def run():
    async with open_catalog(AgentConfig.dev(bind="127.0.0.1:0"), Gpus()) as server:
        async with connect(server.address, Gpus) as client, asyncio.TaskGroup() as tasks:
            worker = tasks.create_task(main("w", "127.0.0.1:0", server.address, "h100"))
            async for free in client.watch(Gpus.free, "h100"):
                if free:
                    break
            assert "w" == (await client.do(Gpus.claim, "h100", "train")).name
            worker.cancel()

asyncio.run(run())
"""

RUN_IN_A_THREAD = """
from catalog import AgentConfig
from catalog.blocking import connect, open_catalog
from examples.gpus import Gpus, Worker

with open_catalog(AgentConfig.dev(bind="127.0.0.1:0"), Gpus()) as server:
    with connect(server.address, Gpus) as client, client.keep(Gpus.offer, Worker("w", "h100")):
        assert "w" == client.do(Gpus.claim, "h100", "train").name
"""


def test_the_example_is_short_and_uses_only_public_names():
    """It has at most 100 lines, and imports only from the top of `catalog`."""
    text = EXAMPLE.read_text()
    imports = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.ImportFrom)]
    ours = [node for node in imports if str(node.module).startswith("catalog")]

    assert len(text.splitlines()) <= 100
    assert {"catalog"} == {node.module for node in ours}
    used = {name.name for node in ours for name in node.names}
    assert used | set(re.findall(r"catalog\.(\w+)", text)) <= set(catalog.__all__)


@pytest.mark.long
@pytest.mark.parametrize("program", [RUN_A_WORKER, RUN_IN_A_THREAD], ids=["asyncio", "threads"])
def test_the_example_runs_under_asyncio_and_in_threads(program):
    """A server, a worker and a client run on sockets, without the standard parts."""
    line = [sys.executable, "-c", program]
    done = subprocess.run(
        line, capture_output=True, text=True, timeout=60, check=False, cwd=EXAMPLE.parent.parent
    )

    assert done.returncode == 0, done.stderr


@pytest.mark.long
async def test_a_claim_survives_the_leader(autojump_clock):
    """The next leader refuses to give the same worker to another job."""
    async with open_cluster(Gpus) as cluster:
        worker = await cluster.start("c1")
        worker.nursery.start_soon(stay_listed, worker, Worker("c1", "h100"))
        await trio.sleep(3)
        assert Worker("c1", "h100", "train") == await worker.do(Gpus.claim, "h100", "train")

        await cluster.crash((await cluster.leader()).name)
        leader = await cluster.leader()

        with pytest.raises(Refused, match="no h100 is free"):
            await leader.do(Gpus.claim, "h100", "serve")


async def test_the_leader_removes_a_failed_worker(autojump_clock):
    """A watch on another node sees the worker come and go."""
    async with open_cluster(Gpus) as cluster:
        watch = (await cluster.start("s1")).watch(Gpus.listed)
        assert () == await anext(watch)

        worker = await cluster.start("c1")
        worker.nursery.start_soon(stay_listed, worker, Worker("c1", "h100"))
        assert (Worker("c1", "h100"),) == await anext(watch)

        await cluster.crash("c1")
        with trio.fail_after(120):
            assert () == await anext(watch)
