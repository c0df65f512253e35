"""docs/extending.md is true: its code, put where it says, works in a copy of the package."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CODE = re.findall(r"```python\n(.*?)```", (ROOT / "docs/extending.md").read_text(), re.DOTALL)

PROGRAM = """
from random import Random

import trio
from catalog import AgentConfig, Service, open_catalog
from catalog.interfaces.cli import main
from catalog.interfaces.cli.config_file import CHECKS
from catalog.interfaces.http.app import ROUTES
from catalog.features.local.probes import PROBES
from catalog.requests import Ping
from catalog.store.write import Write
from catalog.features.services.checks import UnixCheck
from catalog.values.commands import AppendKey
from quorum.config import Config
from quorum.core.events import Recovered
from quorum.core.messages import Members, SnapshotMark
from quorum.core.raft import Raft

async def use():
    assert CHECKS["unix"] is UnixCheck
    assert ROUTES["status/term"]
    status, _ = await PROBES[UnixCheck](UnixCheck("/no/such/socket"), None)
    async with open_catalog(AgentConfig.dev(name="me", bind="127.0.0.1:0")) as agent:
        assert "me" == await agent.ask(Ping())
        await agent.register(Service("web", checks=[UnixCheck("/no/such/socket")]))
        for line in (b"one ", b"two"):
            assert (await agent.ask(Write(AppendKey("log", line)))).ok
        found = await agent.get("log")
        line = ["leader", "--agent", agent.address]
        assert 0 == await trio.to_thread.run_sync(main, line)
    print(status.value, found.value.decode())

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
    check, probe, endpoint, route, request, answer, operation, case, arguments, command = CODE[:10]
    setting, rule = CODE[10:]
    return [
        ("../quorum/config.py", "    priority: float = 1.0", setting),
        ("../quorum/core/election.py", "    state.role = Role.FOLLOWER if pre_vote", rule),
        ("values/checks.py", "Check: TypeAlias", f"{check}\n\n"),
        ("values/checks.py", "TtlCheck | HttpCheck", "UnixCheck | "),
        ("node/probes.py", "PROBES: Final", f"{probe}\n\n"),
        ("node/probes.py", "    HttpCheck: get,", "    UnixCheck: unix,\n"),
        ("node/probes.py", "    UdpCheck,\n", "    UnixCheck,\n"),
        ("interfaces/http/status.py", "async def leader(", f"{endpoint}\n\n"),
        ("interfaces/http/status.py", "Peer, Peers\n", "Info, "),
        ("interfaces/http/app.py", '    "status/leader"', route),
        ("requests/agent.py", "@request(Answerer.AGENT", f"{request}\n\n"),
        ("requests/agent.py", '    "Reload",\n', '    "Ping",\n'),
        ("agent.py", "    @answers(Reload)", f"{answer}\n"),
        ("agent.py", "    Reload,\n", "    Ping,\n"),
        ("values/commands.py", "KeyOperation: TypeAlias", f"{operation}\n\n"),
        ("values/commands.py", "PutKey | DeleteKey", "AppendKey | "),
        ("state/keys.py", "            case PutKey():", case),
        ("state/keys.py", "from attrs", "from catalog.values.results import Refusal\n"),
        ("state/keys.py", "from attrs", "from catalog.limits import VALUE_BYTES_MAX\n"),
        ("state/keys.py", "DeleteKey, KeyOperation", "AppendKey, "),
        ("interfaces/cli/service_arguments.py", "    _add_services(commands)", arguments),
        ("interfaces/cli/queries.py", "async def members(", f"{command}\n\n"),
        ("interfaces/cli/queries.py", '        "members": members', '        "leader": leader,\n'),
    ]


def test_each_addition_works_as_described(tmp_path):
    """All additions of the page work together, in one copy of the packages."""
    source = tmp_path / "src"
    shutil.copytree(ROOT / "src", source, ignore=shutil.ignore_patterns("__pycache__"))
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
    assert ["me", "critical one two", "1", "0"] == done.stdout.splitlines()
