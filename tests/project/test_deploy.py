"""The files in `deploy/` fit the programs that they are for."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

from quorum.batteries import Counter, Schedules
from quorum.metrics import exported, exported_jobs
from quorum.settings import load_settings
from quorum.testing import open_cluster
from quorumkit._tls.certificates import EXPIRY_METRIC
from rumor import open_agent
from rumor.metrics import families

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"


@pytest.mark.parametrize("name", ["grafana.json", "alerts.yml"])
async def test_dashboard_and_alerts_ask_for_metrics_that_there_are(autojump_clock, name):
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


def test_the_dashboard_is_what_grafana_imports():
    """Panels have numbers and places of their own, and each says what to look for."""
    board = json.loads((DEPLOY / "grafana.json").read_text())
    panels = board["panels"]
    assert len(panels) == len({panel["id"] for panel in panels})
    assert len(panels) == len({(p["gridPos"]["x"], p["gridPos"]["y"]) for p in panels})
    assert all(panel["description"] and panel["targets"] for panel in panels)


def test_the_settings_are_for_all_servers(monkeypatch):
    """The unit and the container say the rest by the same variables."""
    for name in ("n1", "n2", "n3"):
        monkeypatch.setenv("QUORUM_NAME", name)
        monkeypatch.setenv("QUORUM_DIRECTORY", f"/var/lib/kv/{name}")
        settings = load_settings(DEPLOY / "kv.toml")
        assert settings.members[name] == settings.listen


def test_the_container_copies_what_is_there_and_starts_what_the_unit_starts():
    """No container is built here; this is what can be said without one."""
    container = (DEPLOY / "Containerfile").read_text()
    for names in re.findall(r"^COPY (?!--from)(.*) \S+$", container, re.MULTILINE):
        assert all((DEPLOY.parent / name).exists() for name in names.split())
    command = " ".join(json.loads(re.findall(r"^ENTRYPOINT (.*)$", container, re.MULTILINE)[0]))
    assert f"ExecStart={command}\n" in (DEPLOY / "kv@.service").read_text()
