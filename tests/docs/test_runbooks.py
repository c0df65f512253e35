"""The runbooks do what they say: their commands, as they stand in the page, on real processes.

Three things differ from production. Hosts are on a loopback network of this run's own, paths are in
its directory, and `systemctl` is `fake_systemctl.py`, which starts what the unit files say.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from random import Random

import pytest
from attrs import define

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/raft/operations.md").read_text() + (ROOT / "docs/raft/restores.md").read_text()
FAKE = Path(__file__).with_name("fake_systemctl.py")
SECONDS_MAX = 150.0
"""The timeout for all commands of a runbook."""

STORIES = {
    "a day, and two fires": (
        "Check the cluster",
        "Restart all servers",
        "Add a server",
        "Remove a server",
        "Permanent quorum loss",
    ),
    "a bad disk": ("A disk is lost or damaged", "Replicas diverge"),
    "wrong data": ("Back up", "Restore a backup", "Rebuild the cluster"),
}
"""Runbooks that are followed one after the other, by three servers that are healthy at the
start."""

needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="the runbooks use curl")


def commands() -> dict[str, str]:
    """The shell blocks of each runbook, by its title."""
    parts = re.split(r"^##+ (.*)$", PAGE, flags=re.MULTILINE)
    titles = ["", *parts[1::2]]
    found = {
        title: "\n".join(re.findall(r"^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL))
        for title, text in zip(titles, parts[::2], strict=True)
    }
    return {title: text for title, text in found.items() if text}


@define
class Deployment:
    """Three simulated machines, and a shell for the operator."""

    home: Path
    places: dict[str, str]
    """Text substitutions for commands, settings and units."""

    def place(self, text: str) -> str:
        """Substitute this test's hosts and paths in a text."""
        for before, after in self.places.items():
            text = text.replace(before, after)
        return text

    def run(self, script: str) -> str:
        """Type this into a shell that stops at the first error; return what is printed."""
        script = self.place(script)
        tools, run = f"{self.home}/bin:{Path(sys.executable).parent}", self.home / "run"
        environment = {
            **os.environ,
            "PATH": f"{tools}:{os.environ['PATH']}",
            "RUNBOOK_HOME": str(run),
            "RUNBOOK_PLACES": json.dumps(self.places),
        }
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            env=environment,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=SECONDS_MAX,
            check=False,
        )
        logs = "\n".join(path.read_text()[-2000:] for path in run.glob("*.log"))
        assert 0 == done.returncode, f"{script}\n{done.stdout}\n{logs}"
        return done.stdout

    def cut_power(self, *units: str) -> None:
        """Kill these units with SIGKILL."""
        for unit in units:
            pid = self.home / "run" / f"{unit}.pid"
            os.kill(int(pid.read_text()), signal.SIGKILL)
            pid.unlink()

    def ask(self, host: str, method: str = "GET") -> str:
        """Read the one key that matters at a server, or do something to it."""
        return self.run(f"curl -fsSL -X {method} -d green http://10.0.0.{host}:8080/keys/color")


@pytest.fixture
def deployment(tmp_path: Path, loopback_addresses: None) -> Iterator[Deployment]:
    """Three machines on which nothing runs yet; all that runs at the end is ended."""
    random = Random()
    for name in ("bin", "run", "lib", "registry", "etc", "backups"):
        (tmp_path / name).mkdir()
    places = {
        "10.0.0.": f"127.{random.randrange(1, 255)}.{random.randrange(255)}.",
        "/opt/kv/bin/": f"{Path(sys.executable).parent}/",
        "/opt/kv/": f"{ROOT}/examples/",
        "/opt/catalog/bin/": f"{Path(sys.executable).parent}/",
        "/var/lib/kv": f"{tmp_path}/lib",
        "/var/lib/catalog": f"{tmp_path}/registry",
        "/etc/kv": f"{tmp_path}/etc",
        "/etc/catalog": f"{tmp_path}/etc",
        "/var/backups": f"{tmp_path}/backups",
    }
    tool = tmp_path / "bin" / "systemctl"
    tool.write_text(f'#!/bin/sh\nexec "{sys.executable}" -IS "{FAKE}" "$@"\n')
    tool.chmod(0o755)
    try:
        yield Deployment(tmp_path, places)
    finally:
        for path in (tmp_path / "run").glob("*.pid"):
            os.kill(int(path.read_text()), signal.SIGKILL)


def cause_incident(deployment: Deployment, title: str) -> None:
    """Cause the incident that a runbook handles."""
    library = deployment.home / "lib"
    match title:
        case "A disk is lost or damaged":
            deployment.run("systemctl stop kv@n3")
            journal = min((library / "n3").glob("journal-*"))
            data = bytearray(journal.read_bytes())
            data[40] ^= 1
            journal.write_bytes(data)
        case "Restore a backup":
            deployment.ask("1", "DELETE")
        case "Permanent quorum loss":
            deployment.cut_power("kv@n1", "kv@n2", "kv@n3")
            for name in ("n1", "n2"):
                shutil.rmtree(library / name)


def start_cluster(deployment: Deployment) -> None:
    """Start three servers, and write the one key that matters."""
    settings = (ROOT / "deploy" / "kv.toml").read_text()
    (deployment.home / "etc" / "kv.toml").write_text(deployment.place(settings))
    deployment.run("quorum secret > /etc/kv/site.key")
    deployment.run(
        f"{commands()['Runbooks']}\nsystemctl enable --now kv@n1 kv@n2 kv@n3; ready 10.0.0.3"
    )
    assert "ok\n" == deployment.ask("1", "PUT")


@pytest.mark.long
@needs_curl
@pytest.mark.parametrize("story", STORIES)
def test_a_runbook_works_as_documented(deployment, story):
    """Every command succeeds, and what was written before is there at every server after it."""
    start_cluster(deployment)
    for title in STORIES[story]:
        cause_incident(deployment, title)
        deployment.run(f"{commands()['Runbooks']}\n{commands()[title]}")

    hosts = ("3",) if "fires" in story else ("1", "2", "3")
    assert ["green"] * len(hosts) == [deployment.ask(host) for host in hosts]


@pytest.mark.long
@needs_curl
def test_the_restore_drill_does_not_disturb_a_cluster_under_writes(deployment):
    """The drill shows the backup. Production keeps every write, and its servers can restart."""

    def follow(title: str) -> str:
        return str(deployment.run(f"{commands()['Runbooks']}\n{commands()[title]}"))

    deployment.places["127.0.0.1:8399"] = deployment.place("10.0.0.9:8399")
    start_cluster(deployment)
    follow("Back up")
    orders: list[str] = []
    with ThreadPoolExecutor() as threads:
        drill = threads.submit(follow, "Restore drill")
        while wait([drill], timeout=0.1).not_done:
            orders.append(f"http://10.0.0.2:8080/keys/order-{len(orders)}")
            deployment.run(f"curl -fsSL -X PUT -d paid {orders[-1]}")

    assert '"color": "green"' in drill.result()
    assert "order-" not in drill.result()
    follow("Restart all servers")
    assert "paid" * len(orders) == deployment.run(f"curl -fsSL {' '.join(orders)}")


def test_every_runbook_is_tested():
    """Every command on the page is run by a test."""
    followed = {title for story in STORIES.values() for title in story}
    assert {"Runbooks", "Restore drill", *followed} == {*commands()}
