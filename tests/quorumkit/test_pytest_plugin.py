"""The fixture `quorum_cluster` serves plain tests and asyncio tests, for classes and registries."""

import asyncio
import itertools
import queue
import subprocess
import sys
import threading
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest
from attrs import define

import catalog
from examples.gpus import Gpus, Worker
from pytest_quorumkit import quorum_cluster  # noqa: F401 - also if this tree is not installed
from pytest_quorumkit.cluster import start_cluster
from quorum import Config, ConfigError, Stopped, command
from quorum.batteries import Counter, Lock, leading
from quorum.errors import MachineFailed

# ruff: noqa: F811 - the fixture is imported

FAST = Config(heartbeat=0.02, election_timeout=0.2)


def test_a_plain_test_kills_restarts_and_partitions(quorum_cluster):
    """A leader that is cut off is not the leader, although it still believes so."""
    cluster = quorum_cluster(Counter, config=FAST, servers=5)
    first = cluster.leader()
    replica = cluster[first]
    replica.do(Counter.add, 1)

    cluster.kill(first)
    with pytest.raises(Stopped):
        replica.read_stale(Counter.get)
    with pytest.raises(LookupError, match="restart it"):
        cluster[first]
    with pytest.raises(LookupError, match="only s1, s2, s3, s4, s5"):
        cluster.partition("n1")

    cluster.partition(second := cluster.leader())
    assert cluster.leader() not in (first, second)
    cluster.heal()
    for name in cluster.names:
        cluster.restart(name)
    assert 1 == cluster[first].read(Counter.get)


@pytest.mark.long
def test_a_kill_cancels_the_job_of_an_asyncio_test(quorum_cluster):
    """The lock is not released, and another server takes over after the lease."""

    async def main():
        cluster, events = await quorum_cluster(Lock, config=FAST), asyncio.Queue()

        async def job(token):
            events.put_nowait(token)
            try:
                await asyncio.Event().wait()
            finally:
                events.put_nowait("ended")

        async with leading(cluster["s1"], job, ttl=3):
            first = await events.get()
            await cluster.kill("s1")
            assert "ended" == await events.get()
        assert "s1" == await cluster["s2"].read(lambda lock: lock.holder)
        async with leading(cluster["s2"], job):
            assert first < await events.get()

    asyncio.run(main())


def test_the_error_of_a_server_that_cannot_start_reaches_the_test(quorum_cluster):
    """Here the user has forgotten `@command`."""

    @define
    class Plain:
        total: int = 0

    with pytest.raises(ConfigError, match="@command"):
        quorum_cluster(Plain)


@pytest.mark.long
def test_catalog_jobs_do_not_run_in_the_trio_thread(quorum_cluster):
    """In the trio thread, a job would stop all servers for as long as it runs."""
    quorum_cluster(Gpus, servers=1)
    lock, threads = quorum_cluster(Lock, config=FAST, servers=1)["s1"], queue.Queue()
    with leading(lock, lambda _token: threads.put(threading.get_ident())):
        assert lock.read_stale(lambda _lock: threading.get_ident()) != threads.get(timeout=60)


@pytest.mark.long
def test_catalog_clusters_support_the_same_fault_injection(quorum_cluster):
    """A killed agent raises the error of `catalog`."""
    worker = Worker("w1", "h100")

    async def main():
        cluster = await quorum_cluster(Gpus)
        node = cluster[first := await cluster.leader()]
        await cluster.kill(first)
        with pytest.raises(catalog.NoServers):
            await node.read(Gpus.listed)
        await cluster.restart(first)
        await cluster.partition(second := await cluster.leader())
        async with cluster[await cluster.leader()].keep(Gpus.offer, worker):
            await cluster.heal()
            async for workers in cluster[second].watch(Gpus.listed):
                if workers == (worker,):
                    break

    asyncio.run(main())


NUMBERS = itertools.count()


@define
class Careless:
    number: int = 0

    @command
    def draw(self) -> None:
        self.number = next(NUMBERS)


def test_diverged_replicas_fail_the_test_at_teardown():
    """The command is not deterministic."""
    with pytest.raises(MachineFailed), ExitStack() as stack:  # noqa: PT012 - its end raises
        cluster = start_cluster(stack, Careless, config=FAST)
        cluster[cluster.leader()].do(Careless.draw)


def test_an_instance_is_rejected_in_place_of_a_factory(quorum_cluster):
    """Each start of a server needs a new one."""
    with pytest.raises(TypeError, match="one class"):
        quorum_cluster(Counter())


async def test_a_trio_test_is_told_what_to_use(quorum_cluster):
    """The plugin of anyio runs each test on trio too, unless it is told otherwise."""
    with pytest.raises(RuntimeError, match="anyio_backend"):
        quorum_cluster(Counter)


def test_the_plugin_imports_nothing_but_pytest():
    """It is loaded in every run of pytest."""
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    [module] = project["entry-points"]["pytest11"].values()
    code = (
        f"import sys, pytest; a = {{*sys.modules}}; import {module}; print(*{{*sys.modules}} - a)"
    )

    assert [module] == subprocess.check_output([sys.executable, "-c", code], text=True).split()


@pytest.mark.long
def test_a_client_fails_over_and_has_the_limits_of_a_real_one(quorum_cluster):
    cluster = quorum_cluster(Counter, config=FAST)
    client = cluster.client(timeout=60)
    for total, name in enumerate(cluster.names, 1):
        cluster.kill(name)
        assert total == client.do(Counter.add, 1)
        cluster.restart(name)
    with pytest.raises(TypeError):
        client.read(lambda counter: counter.get())


def test_an_asyncio_test_gets_clients_of_classes_and_registries(quorum_cluster):
    async def main():
        counters = await quorum_cluster(Counter, config=FAST, servers=1)
        assert 1 == await (await counters.client()).do(Counter.add, 1)
        gpus = await quorum_cluster(Gpus, servers=1)
        assert () == await (await gpus.client()).read(Gpus.listed)

    asyncio.run(main())
