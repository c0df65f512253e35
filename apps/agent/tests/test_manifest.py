"""Servers with the arguments of `deploy/kubernetes.yaml`, and the pods of `deploy/web.yaml`."""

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
from tests.docs.test_registries import blocks
from tests.docs.test_without_agents import PAGE as TUTORIAL


def settings_of_a_pod(http_port=8500):
    text = (DEPLOY / "kubernetes.yaml").read_text().replace("8500", str(http_port))
    for name, value in {"NAMESPACE": "shop", "POD_NAME": "s1", "POD_IP": "127.0.0.2"}.items():
        text = text.replace(f"$({name})", value)
    *_, statefulset = yaml.safe_load_all(text)
    (container,) = statefulset["spec"]["template"]["spec"]["containers"]
    return configure(parse(container["args"])["flags"])


def resource(file, kind, name):
    resources = yaml.safe_load_all((DEPLOY / file).read_text())
    by_name = {(found["kind"], found["metadata"]["name"]): found for found in resources}
    return by_name[kind, name]["spec"]


def container_of(workload):
    (container,) = workload["template"]["spec"]["containers"]
    return container


def variables_of(workload):
    variables = container_of(workload)["env"]
    return {entry["name"]: entry.get("value") or entry["valueFrom"] for entry in variables}


SERVERS = resource("kubernetes.yaml", "StatefulSet", "catalog")
PROVIDERS = resource("web.yaml", "Deployment", "web")
CONSUMER = resource("web.yaml", "StatefulSet", "consumer")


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


@pytest.mark.parametrize("workload", [PROVIDERS, CONSUMER], ids=["providers", "consumer"])
def test_programs_get_the_address_and_the_secret_of_the_servers(workload):
    """The guide creates that secret."""
    variables = variables_of(workload)
    host, port = variables["CATALOG_AGENT"].split(":")
    service = resource("kubernetes.yaml", "Service", host)
    secret = variables_of(SERVERS)["QUORUM_SECRET"]
    command = "create secret generic {name} --from-literal={key}=".format(**secret["secretKeyRef"])

    assert SERVERS["template"]["metadata"]["labels"] == service["selector"]
    assert {"name": "agent", "port": int(port), "protocol": "TCP"} in service["ports"]
    assert secret == variables["QUORUM_SECRET"]
    assert command in (DEPLOY.parent / "docs" / "containers.md").read_text()


def test_the_pods_run_the_programs_of_the_tutorial():
    """A provider gets each variable that it reads, and listens at the address that it registers."""
    programs = blocks(TUTORIAL, "file")
    (copied,) = re.findall(r"(?m)^COPY (.*) \./$", (DEPLOY / "web.Containerfile").read_text())
    variables = variables_of(PROVIDERS)
    uvicorn = ["uvicorn", "web:app", "--host=$(ADDRESS)", "--port=$(PORT)"]

    assert programs.keys() == set(copied.split())
    assert set(re.findall(r'environ\["(\w+)"\]', programs["web.py"])) <= variables.keys()
    assert {"fieldRef": {"fieldPath": "status.podIP"}} == variables["ADDRESS"]
    assert uvicorn == container_of(PROVIDERS)["command"]
    assert ["python", "consumer.py"] == container_of(CONSUMER)["command"]


def test_the_saved_list_outlives_the_consumers_pod():
    """Its directory is on a claimed volume."""
    (claim,) = CONSUMER["volumeClaimTemplates"]
    (mount,) = container_of(CONSUMER)["volumeMounts"]

    assert claim["metadata"]["name"] == mount["name"]
    assert variables_of(CONSUMER)["CATALOG_CACHE_DIR"].startswith(f"{mount['mountPath']}/")
