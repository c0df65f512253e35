"""The pages for the registry's operators are true: their commands run on real processes.

All `sh` blocks are run; see `test_runbooks` for the machines. A comment such as `# on s1` selects
the configuration file that the command would find on that machine.
"""

from __future__ import annotations

import re
import runpy
import shutil
import sys

import dns.message
import dns.query
import httpx
import pytest
import trio

from catalog import Service
from tests.docs.test_runbooks import ROOT, Deployment, deployment

__all__ = ["deployment"]

AGENT = ROOT / "apps" / "agent"
HOSTS = {"s1": 1, "s2": 2, "s3": 3, "s4": 4, "c1": 11}
EACH = "# on each agent, with its name in $NAME"
TOKEN = "if [ -e management.token ]; then export CATALOG_TOKEN_FILE=management.token; fi"
QUICK = """
[autopilot]
stable_seconds = 0.2
interval = 0.2
[gossip]
reconnect_interval = 0.5
"""


def runbooks(page: str) -> dict[str, list[str]]:
    """Return the shell blocks of each section that has some."""
    parts = re.split(r"(?m)^##+ (.*)$", page)
    found = (re.findall(r"(?ms)^```sh\n(.*?)^```", text) for text in parts[2::2])
    return {title: blocks for title, blocks in zip(parts[1::2], found, strict=True) if blocks}


def follow(deployment: Deployment, *blocks: str) -> str:
    """Run blocks in the directory that all machines share as /etc/catalog."""
    on = r"export CATALOG_CONFIG=/etc/catalog/\1.toml"
    expanded = [
        block.replace(EACH, f"NAME={name}\n# on {name}")
        for block in blocks
        for name in (("s1", "s2", "s3", "c1") if EACH in block else ("",))
    ]
    scripts = (re.sub(r"(?m)^# on (\w+)$", on, block) for block in expanded)
    deployment.places["/var/log/catalog"] = str(deployment.home / "backups")
    return "".join(deployment.run(f"cd /etc/catalog\n{TOKEN}\n{script}") for script in scripts)


def configure(deployment: Deployment, key_file: str) -> None:
    """Write the files of all agents from those in `deploy/`."""
    directory = deployment.home / "etc"
    for name, host in HOSTS.items():
        example = AGENT / "deploy" / ("catalog-client.toml" if name == "c1" else "catalog.toml")
        text = example.read_text().replace("s1", name).replace("127.0.0.1", f"10.0.0.{host}")
        text = text.replace('bind = "10.0.0.1:', f'bind = "10.0.0.{host}:')
        text = text.replace("GOSSIP-KEY", (directory / key_file).read_text().strip())
        (directory / f"{name}.toml").write_text(deployment.place(text + QUICK))


def enable_access_control(deployment: Deployment) -> None:
    """Follow that runbook: a client without a token can write after each step but the last."""
    host, statuses = deployment.place("10.0.0.11"), []
    for blocks in runbooks((AGENT / "docs" / "access-control.md").read_text()).values():
        follow(deployment, *blocks)
        answer = httpx.put(f"http://{host}:8500/v1/kv/old", timeout=30, trust_env=False)
        statuses.append(answer.status_code)
    assert [200, 200, 200, 200, 403] == statuses
    logs = "".join(path.read_text() for path in (deployment.home / "run").glob("*.log"))
    assert "would be denied: anonymous token lacks permission 'key:write' on \"old\"" in logs
    assert dns.query.tcp(dns.message.make_query("s1.node.consul", "A"), host, 30, 8600).answer
    with (deployment.home / "etc" / "s4.toml").open("a") as file:
        file.write('[acl]\nenabled = true\ndefault_policy = "deny"\n')


@pytest.mark.long
def test_an_operator_follows_the_production_page(deployment):
    """A key survives a restore, lost disks and a replaced server; the log explains a check."""
    page = (AGENT / "docs" / "production.md").read_text()
    restores = (AGENT / "docs" / "restores.md").read_text()
    steps = runbooks(page.replace("### Back up and restore", f"#{restores}"))
    assert {"Restore a registry", "A majority of the servers is lost"} < steps.keys()
    follow(deployment, *steps.pop("Create certificates and a gossip key"))
    configure(deployment, "gossip.key")
    for title, blocks in steps.items():
        if title == "Restore a registry":
            follow(deployment, "# on s2\ncatalog kv delete color")
        if title == "A majority of the servers is lost":
            deployment.cut_power("catalog@s1", "catalog@s2")
            shutil.rmtree(deployment.home / "registry" / "s1")
        follow(deployment, *blocks)
        if title == "Rotate the gossip key":
            configure(deployment, "new-gossip.key")
            enable_access_control(deployment)

    assert "green" == follow(deployment, "# on c1\ncatalog kv get color")
    peers = follow(deployment, "# on c1\ncatalog operator peers")
    assert ["s2", "s3", "s4"] == re.findall(r"(?m)^(s\d) .* voter", peers)
    log = (deployment.home / "run" / "catalog@c1.log").read_text()
    assert re.match(r"\d{4}-\d\d-\d\d .* data directory: .* TLS on, gossip encryption on", log)
    assert "web is critical: check 'service:web': GET http://" in log


def test_the_page_shows_the_files_that_are_tested():
    """Operators copy from either place."""
    for path in (AGENT / "deploy").glob("catalog*.toml"):
        assert path.read_text() in (AGENT / "docs" / "production.md").read_text()


def test_the_reference_has_all_settings_with_their_defaults():
    """After changing a setting, run `python apps/agent/docs/settings.py`."""
    fresh = runpy.run_path(str(AGENT / "docs" / "settings.py"))["page"]()
    row = re.compile(r"(?m)^\| `\w+` \|.*?\|.*?\|")
    assert row.findall(fresh) == row.findall((AGENT / "docs" / "settings.md").read_text())
    assert [] == re.findall(r"(?m)^.*\|  \|$", fresh), "these settings need a docstring"


async def test_the_program_for_prepared_queries_runs(agents):
    """It finds a local instance."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    await agent.register(Service("web", address="10.0.0.7"))
    (code,) = re.findall(r"(?s)```python\n(.*?)```", (AGENT / "docs" / "queries.md").read_text())
    line = [sys.executable, "-c", code.replace("127.0.0.1:8300", agent.address)]

    assert b"dc1 ['10.0.0.7']" == (await trio.run_process(line, capture_stdout=True)).stdout.strip()
