"""Servers with the arguments of `deploy/kubernetes.yaml`."""

from __future__ import annotations

import httpx
import pytest
import trio
import yaml
from attrs import evolve

from apps.agent.tests.cli.parsing import parse
from apps.agent.tests.containers import DEPLOY
from catalog import AgentConfig
from catalog.testing import open_cluster
from catalog_agent.cli.interfaces import start_interfaces
from catalog_agent.cli.serve import configure
from catalog_agent.registry import open_agent
from quorumkit import free_ports
from tests.catalog.cluster.test_forming import voters_of


def settings_of_a_pod(http_port=8500):
    text = (DEPLOY / "kubernetes.yaml").read_text().replace("8500", str(http_port))
    for name, value in {"NAMESPACE": "shop", "POD_NAME": "s1", "POD_IP": "127.0.0.2"}.items():
        text = text.replace(f"$({name})", value)
    *_, statefulset = yaml.safe_load_all(text)
    (container,) = statefulset["spec"]["template"]["spec"]["containers"]
    return configure(parse(container["args"])["flags"])


async def test_port_forwarding_reaches_the_web_page():
    """The container runtime connects to 127.0.0.1, which is not the pod's address."""
    (port,) = free_ports(1)
    async with (
        open_agent(AgentConfig.dev(bind="127.0.0.1:0")) as agent,
        httpx.AsyncClient(trust_env=False, timeout=60) as browser,
        trio.open_nursery() as nursery,
    ):
        await start_interfaces(agent, settings_of_a_pod(port), nursery)
        assert "<html" in (await browser.get(f"http://127.0.0.1:{port}/ui/")).text
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_three_pods_tolerate_a_failure_after_there_were_five(autojump_clock):
    """The second time, the added pods have the volumes with which they were removed."""
    rules = settings_of_a_pod().config.autopilot
    async with open_cluster(clients=0, configure=lambda it: evolve(it, autopilot=rules)) as cluster:
        first = cluster.nodes["s1"]
        for voters in (5, 3, 5, 3):
            for name in ("s4", "s5"):
                await (cluster.start(name) if voters == 5 else cluster.crash(name))
            await trio.sleep(20)
            assert voters == len(await voters_of(first))

        await cluster.crash("s3")
        await trio.sleep(20)
        await first.put("color", b"green")
        assert ["s1", "s2", "s3"] == await voters_of(first)
