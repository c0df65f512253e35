"""A registry of the real 0.10 is upgraded while programs use it that have no agent.

In 0.10, their services and sessions belong to the first server's node. The servers of this release
keep them instead. All processes run `agentless.py`, with a secret and with tokens.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from quorumkit._tls.secret import new_secret
from tests.compatibility.releases import NEW, Library
from tests.compatibility.test_rolling_upgrade import (
    ANN,
    BOB,
    CEM,
    SERVERS,
    TEST_TIMEOUT,
    Cluster,
    Process,
)

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform == "win32", reason="it has only been tried with POSIX signals"),
]

KEPT_NODE, NO_AGENT = "at-192.0.2.7", "no-agent"
WARNING = "belongs to one server's node"


class Registry(Cluster):
    """Three servers, and programs that are named after their instance and their lock."""

    def start(self, name: str, library: Library, *, migrated: bool = False) -> None:
        output = self.folder / f"{len(self.started):02}-{name}"
        self.running[name] = Process([name, self.members], library, output, "agentless.py")
        self.started.append(self.running[name])

    def launch(self, old: Library) -> None:
        for name in SERVERS:
            self.start(name, old)
        self.order(SERVERS, "become_ready")
        self.order([ANN], "create_token")

    def start_program(self, name: str, library: Library) -> None:
        self.start(name, library)
        self.wait_for_programs()

    def install(self, name: str, library: Library, *, kill: bool = False) -> None:
        """Restart a server with this library, and wait until everything works again."""
        self.stop(name, kill=kill)
        self.start(name, library)
        self.order(SERVERS, "become_ready")
        self.wait_for_programs()

    def wait_until_active(self) -> None:
        """Wait until the servers accept the commands of the new release."""
        self.order(SERVERS, "become_ready")
        self.order([ANN], "await_activation")

    def wait_for_programs(self) -> None:
        """Wait until each program sends heartbeats, writes under its lock, and is listed."""
        programs = sorted(self.running.keys() - {*SERVERS})
        self.wait_for_more_than(self.counts(programs, "heartbeat", "written"))
        deadline = time.monotonic() + TEST_TIMEOUT
        while True:
            found = self.ask(programs[0], "instances")
            if [name for name, _, is_healthy in found if is_healthy] == programs:
                return
            assert time.monotonic() < deadline, found
            time.sleep(0.5)

    def ask(self, name: str, *order: object) -> Any:
        return self.order([name], *order)[0]

    def nodes_of(self, program: str, *, reader: str) -> tuple[list[str], str]:
        """Return the nodes of all entries of a program's instance, and the node of its session."""
        nodes = [node for name, node, _ in self.ask(reader, "instances") if name == program]
        return nodes, self.ask(reader, "session_node", program)

    def warnings_of(self, program: str) -> list[str]:
        """Return the subjects of the program's `needs_agent` warnings."""
        lines = self.running[program].log.read_text().splitlines()
        return [it.split("WARNING ")[1].split(f" {WARNING}")[0] for it in lines if WARNING in it]


@pytest.fixture
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Registry]:
    monkeypatch.setenv("QUORUM_SECRET", new_secret())
    registry = Registry("registry", tmp_path)
    try:
        yield registry
    finally:
        for process in registry.started:
            process.end(kill=True)
            print(f"--- {process.log.name}, {process.library}\n{process.log.read_text()[-3000:]}")


def test_servers_are_upgraded_first_and_programs_afterwards(registry, old):
    """Two programs are upgraded too early. The program `old` never is, and reads the others."""
    registry.launch(old)
    for name in ("old", "late"):
        registry.start_program(name, old)
    start_too_early(registry, "first")
    registry.install(ANN, NEW)
    registry.install(BOB, NEW, kill=True)
    start_too_early(registry, "second")
    registry.install(CEM, NEW)
    registry.wait_until_active()

    for name in ("late", "first", "second"):
        registry.stop(name)
        registry.start_program(name, NEW)
        assert ([KEPT_NODE], NO_AGENT) == registry.nodes_of(name, reader="old")
        assert [] == registry.warnings_of(name)
    for process in registry.started:
        assert [[str(process.library.quorum / "__init__.py")]] == process.events("imported")
        lines = process.log.read_text().splitlines()
        assert [] == [line for line in lines if " ERROR " in line or " differs" in line]


def test_a_server_can_be_rolled_back_while_no_instance_is_kept(registry, old):
    """The servers are upgraded after all were killed, and 0.10 then refuses only kept instances."""
    registry.launch(old)
    registry.start_program("old", old)
    for name in SERVERS:
        registry.stop(name, kill=True)
    for name in SERVERS:
        registry.start(name, NEW)
    registry.wait_until_active()
    registry.start_program("new", NEW)
    assert ([KEPT_NODE], NO_AGENT) == registry.nodes_of("new", reader="old")

    registry.stop(CEM)
    registry.start(CEM, old)
    refusing = registry.running.pop(CEM)
    assert 0 != refusing.child.wait(TEST_TIMEOUT)
    assert "has `kept_services` = ..., which this release would lose" in refusing.log.read_text()
    registry.start(CEM, NEW)

    registry.stop("new")
    registry.order(SERVERS, "await_no_kept_instance")
    for name in (CEM, BOB, ANN):
        registry.install(name, old, kill=name == BOB)


def start_too_early(registry: Registry, name: str) -> None:
    """Start a new program while a server is old: it uses the first server as its agent."""
    registry.start_program(name, NEW)
    assert ([ANN], ANN) == registry.nodes_of(name, reader="old")
    assert [f"service {name!r}", "a session"] == registry.warnings_of(name)
