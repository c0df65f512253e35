"""The files in `deploy/` fit the programs that they are for."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from prometheus_client import CollectorRegistry

from quorum.batteries import Counter, Schedules
from quorum.metrics import exported, exported_jobs
from quorum.settings import load_settings
from quorum.testing import open_cluster
from quorumkit import free_ports
from quorumkit._tls.certificates import EXPIRY_METRIC
from quorumkit._tls.secret import new_secret
from rumor import open_agent
from rumor.metrics import families
from tests.docs.test_readme import example

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
CONTAINERFILE = (DEPLOY / "notes/Containerfile").read_text()


@pytest.mark.parametrize("name", ["grafana.json", "alerts.yml"])
async def test_dashboard_and_alerts_query_only_existing_metrics(autojump_clock, name):
    """A renamed metric must not leave an empty panel behind."""
    registry = CollectorRegistry()
    async with open_cluster(Counter) as cluster:
        with exported((await cluster.leader()), registry):
            there = {sample.name for family in registry.collect() for sample in family.samples}
    async with (
        open_cluster(Schedules, names=["ann"]) as jobs,
        exported_jobs(jobs.replicas["ann"], registry),
    ):
        there |= {family.name for family in registry.collect()}
    async with open_agent("ada") as agent:
        gossip = families("ada", agent.statistics())
        there |= {sample.name for family in gossip for sample in family.samples}

    there.add(f"quorum_{EXPIRY_METRIC}")  # only with TLS; see catalog/test_quorum_command.py
    asked = set(re.findall(r"\b(?:quorum|rumor)_\w+", (DEPLOY / name).read_text()))

    assert len(asked) >= 4
    assert set() == asked - there


def test_the_dashboard_is_valid_for_grafana():
    """Each panel has a unique ID and position, and a description."""
    board = json.loads((DEPLOY / "grafana.json").read_text())
    panels = board["panels"]
    assert len(panels) == len({panel["id"] for panel in panels})
    assert len(panels) == len({(p["gridPos"]["x"], p["gridPos"]["y"]) for p in panels})
    assert all(panel["description"] and panel["targets"] for panel in panels)


def test_one_settings_file_serves_all_servers(monkeypatch):
    """The systemd unit sets the rest through variables."""
    for name in ("n1", "n2", "n3"):
        monkeypatch.setenv("QUORUM_NAME", name)
        monkeypatch.setenv("QUORUM_DATA_DIR", f"/var/lib/kv/{name}")
        settings = load_settings(DEPLOY / "kv.toml")
        assert settings.members[name] == settings.bind


def test_a_rollout_is_slower_than_the_dns_cache():
    """Without the pause, `tests.systems.kubernetes` has no leader for 15 s in each rollout."""
    dns_ttl = gunicorn_grace = 30
    manifest = (DEPLOY / "notes/kubernetes.yaml").read_text()
    (pause,) = re.findall(r'preStop: .*\[sleep, "(\d+)"\]', manifest)
    (grace,) = re.findall(r"terminationGracePeriodSeconds: (\d+)", manifest)

    assert int(pause) >= dns_ttl
    assert int(grace) > int(pause) + gunicorn_grace


def test_the_image_copies_files_that_exist():
    """No image is built here."""
    for names in re.findall(r"(?m)^COPY (?!--from)(.*) \S+$", CONTAINERFILE):
        assert all((DEPLOY.parent / name).exists() for name in names.split())


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the image is for Linux")
def test_the_command_of_the_image_passes_the_probes_without_a_temporary_directory(tmp_path):
    """It has a secret, stores a note, and stops cleanly at SIGTERM."""
    ports = dict(zip(("8000", "8301"), free_ports(2), strict=True))
    (line,) = re.findall(r"(?m)^CMD (.*)$", CONTAINERFILE)
    line = re.sub(r"0\.0\.0\.0:(\d+)", lambda found: f"127.0.0.1:{ports[found[1]]}", line)
    probes = re.findall(r"path: (\S+), port: (\d+)", (DEPLOY / "notes/kubernetes.yaml").read_text())
    (tmp_path / "sitecustomize.py").write_text(
        "import tempfile; tempfile._candidate_tempdir_list = list"
    )
    variables = os.environ | {
        "PATH": str(Path(sys.executable).parent),
        "PYTHONPATH": str(tmp_path),
        "QUORUM_DATA_DIR": str(tmp_path / "data"),
        "QUORUM_SECRET": new_secret(),
    }
    with (
        httpx.Client(trust_env=False, timeout=60) as web,
        subprocess.Popen(json.loads(line), cwd=DEPLOY / "notes", env=variables) as container,
    ):
        try:
            note = f"http://127.0.0.1:{ports['8000']}/notes/color"
            while container.poll() is None:
                with suppress(httpx.ConnectError):
                    assert 404 == web.get(note).status_code
                    break
                time.sleep(0.1)
            web.put(note, content="green")
            assert "green" == web.get(note).text
            urls = [f"http://127.0.0.1:{ports[port]}{path}" for path, port in probes]
            assert [200] * 3 == [web.get(url).status_code for url in urls]
        finally:
            web.close()
            container.terminate()

    assert 0 == container.returncode


@pytest.mark.long
def test_the_handler_of_the_guide_stops_a_server_cleanly(tmp_path):
    """SIGTERM exits the `serve` block."""
    program = example("sigterm", (DEPLOY.parent / "docs/raft/containers.md").read_text())
    variables = os.environ | {"QUORUM_DATA_DIR": str(tmp_path)}
    with subprocess.Popen(
        [sys.executable, "-c", program], cwd=DEPLOY / "notes", env=variables, stdout=subprocess.PIPE
    ) as process:
        line = process.stdout.readline()
        process.terminate()

    assert (b"serving\n", 0) == (line, process.returncode)
