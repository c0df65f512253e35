"""The code of docs/contributing/extending.md works where the page says to put it."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/contributing/extending.md").read_text()
CODE = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)

PROGRAM = """
from random import Random

import trio
from catalog import AgentConfig, Service, open_catalog
from catalog._agent.local.probes import PROBES
from catalog._registry.services.checks import UnixCheck
from catalog_agent.cli import main
from catalog_agent.cli.config_file import CHECKS
from catalog_agent.http.app import ROUTES
from quorum._config import Config
from quorum._core.events import Recovered
from quorum._core.messages import Members, SnapshotMark
from quorum._core.raft import Raft

async def use():
    assert CHECKS["unix"] is UnixCheck
    assert ROUTES["status/term"]
    status, _ = await PROBES[UnixCheck](UnixCheck("/no/such/socket"), None)
    async with open_catalog(AgentConfig.dev(name="me", bind="127.0.0.1:0")) as agent:
        await agent.wait_leader()
        await agent.register(Service("web", checks=[UnixCheck("/no/such/socket")]))
        line = ["leader", "--agent", agent.address]
        assert 0 == await trio.to_thread.run_sync(main, line)
    print(status.value)

trio.run(use)

members = Members(voters=("me",))
for may_lead in (True, False):
    recovered = Recovered(mark=SnapshotMark(members=members))
    server = Raft("me", recovered, Config(may_lead=may_lead), now=0.0, random=Random(1))
    server.step([], now=60.0)
    print(server.statistics().term)
"""


def edits() -> list[tuple[str, str, str]]:
    """Return what to change: a file, a text in it, and what to put before that text."""
    check, probe, endpoint, route, command, setting, rule = CODE
    return [
        ("../quorum/_config.py", "    priority: float = 1.0", setting),
        ("../quorum/_core/election.py", "    state.role = Role.FOLLOWER if pre_vote", rule),
        ("_registry/services/checks.py", "Check: TypeAlias", f"{check}\n\n"),
        ("_registry/services/checks.py", "TtlCheck | HttpCheck", "UnixCheck | "),
        ("_agent/local/probes.py", "PROBES: Final", f"{probe}\n\n"),
        ("_agent/local/probes.py", "    HttpCheck: http,", "    UnixCheck: unix,\n"),
        ("_agent/local/probes.py", "    UdpCheck,\n", "    UnixCheck,\n"),
        ("../catalog_agent/http/status.py", "async def leader(", f"{endpoint}\n\n"),
        ("../catalog_agent/http/app.py", '    "status/leader"', route),
        ("../catalog_agent/cli/queries.py", "async def members(", f"{command}\n\n"),
        ("../catalog_agent/cli/app.py", '"members", "info"', '"leader", '),
    ]


def test_each_documented_extension_works(tmp_path):
    """All additions of the page work together, in one copy of the packages."""
    source = tmp_path / "src"
    ignore = shutil.ignore_patterns("__pycache__")
    for folder in ("src", "apps/agent/src"):
        shutil.copytree(ROOT / folder, source, ignore=ignore, dirs_exist_ok=True)
    for name, place, code in edits():
        file = source / "catalog" / name
        text = file.read_text()
        assert place in text, f"{name} has no {place!r}"
        file.write_text(text.replace(place, code + place, 1))

    done = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        env={"PYTHONPATH": str(source)},
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )

    assert 0 == done.returncode, done.stderr
    assert ["me", "critical", "1", "0"] == done.stdout.splitlines()
