"""Servers with the arguments of `deploy/kubernetes.yaml`."""

from __future__ import annotations

import os
import re
import subprocess

import httpx
import pytest
import trio
import yaml
from attrs import evolve

from apps.agent.tests.cli.parsing import parse
from apps.agent.tests.containers import DEPLOY
from catalog import AgentConfig
from catalog.operator import Operator
from catalog.testing import open_cluster
from catalog_agent.cli.config_file import load_settings
from catalog_agent.cli.interfaces import start_interfaces
from catalog_agent.cli.serve import configure
from catalog_agent.registry import open_agent
from quorumkit import free_ports
from quorumkit._tls.secret import new_secret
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
        for _ in range(2):
            for scale in (cluster.start, cluster.crash):
                for name in ("s4", "s5"):
                    await scale(name)
                await trio.sleep(20)
                assert 5 == len(await voters_of(first))
            for name in ("s4", "s5"):
                await first.call(Operator.remove_peer, name)
            assert (await first.call(Operator.health)).healthy

        await cluster.crash("s3")
        await trio.sleep(20)
        await first.put("color", b"green")
        assert ["s1", "s2", "s3"] == await voters_of(first)


def test_the_guides_settings_file_adds_access_control_to_the_manifest(tmp_path, monkeypatch):
    """The other settings remain those of the manifest's flags."""
    flags = settings_of_a_pod()
    guide = (DEPLOY.parent / "docs" / "containers.md").read_text()
    (block,) = re.findall(r"(?s)acl-command -->\n```yaml\n(.*?)```", guide)
    block = block.replace("/var/lib/catalog/agent", "agent").replace("exec catalog", "true")
    pod = {"NAMESPACE": "shop", "POD_NAME": "s1", "POD_IP": "127.0.0.2"}
    subprocess.run(yaml.safe_load(block)["command"], cwd=tmp_path, env=os.environ | pod, check=True)
    monkeypatch.setenv("QUORUM_SECRET", new_secret())
    file = load_settings(tmp_path / "agent.toml")

    assert file.config.acl.enabled
    assert (flags.http, flags.ui) == (file.http, file.ui)
    for name in ("bootstrap_expect", "cluster", "name", "bind", "join", "data_dir", "autopilot"):
        assert getattr(flags.config, name) == getattr(file.config, name)
