"""A registry of the real 0.11 is upgraded while programs of both releases provide instances.

All processes run `agentless.py`, with a secret and with tokens. An instance that was removed for
only a moment would return with another `create_index`, which the tests compare.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest

from catalog._agent.local.owners import REREGISTER_SECONDS
from quorumkit import free_ports
from quorumkit._tls.secret import new_secret
from tests.compatibility.agentless import AGENT, ALL_SERVERS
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

PROGRAMS = OLD_PROGRAM, NEW_PROGRAM = ("old", "new")
KINDS = ("block", "checked-block", "plain", "checked-plain")
KEPT_NODE = "at-192.0.2.7"


class Registry(Cluster):
    """Servers, a client agent, and a program of each release."""

    def __init__(self, folder: Path) -> None:
        super().__init__("registry", folder)
        self.servers: tuple[str, ...] = ()
        self.agent_address = ""
        self.expected: dict[str, Any] = {}
        """The instances that must stay exactly as they are."""
        self._numbers = count()

    def start(self, name: str, library: Library) -> None:
        output = self.folder / f"{len(self.started):02}-{name}"
        arguments = [name, self.members, self.agent_address]
        self.running[name] = Process(arguments, library, output, "agentless.py")
        self.started.append(self.running[name])

    def launch_with(self, old: Library, *servers: str) -> None:
        self.servers = servers
        self.agent_address, *addresses = (f"127.0.0.1:{it}" for it in free_ports(1 + len(servers)))
        self.members = ",".join(map("=".join, zip(servers, addresses, strict=True)))
        for name in (*servers, AGENT, OLD_PROGRAM):
            self.start(name, old)
        self.start(NEW_PROGRAM, NEW)
        self.order(servers, "become_ready")
        self.ask(ANN, "create_token")
        self.ask(AGENT, "instances")

    def install(self, name: str, library: Library, *, kill: bool = False) -> None:
        """Restart a server or the agent with this library, and check that nothing has changed."""
        self.stop(name, kill=kill)
        self.start(name, library)
        self.order(self.servers, "become_ready")
        self.ask(name, "instances")
        self.check_unchanged()

    def ask(self, name: str, *order: object) -> Any:
        return self.order([name], *order)[0]

    def provide(self, program: str, route: str, kind: str) -> str:
        """Start a provider, and return its ID once it is listed."""
        service_id = f"{program}-{route}-{kind}-{next(self._numbers)}"
        self.ask(program, "provide", service_id, route, kind)
        self.wait_for(service_id, status="passing", node=AGENT if route == AGENT else KEPT_NODE)
        return service_id

    def provide_each_kind(self, *routes: str) -> dict[str, str]:
        """Let both programs start providers; return the program by ID."""
        return {self.provide(*case): case[0] for case in product(PROGRAMS, routes, KINDS)}

    def wait_for(self, service_id: str, **fields: object) -> None:
        """Wait until an instance is listed with these values."""
        self._poll(lambda found: fields.items() <= found.get(service_id, {}).items())

    def wait_for_removal(self, service_id: str) -> None:
        self._poll(lambda found: service_id not in found)

    def wait_for_library_version(self, version: int) -> None:
        deadline = time.monotonic() + TEST_TIMEOUT
        while {version} != set(self.order(self.servers, "library_version")):
            assert time.monotonic() < deadline

    def _poll(self, holds: Callable[[dict[str, Any]], bool]) -> None:
        deadline = time.monotonic() + TEST_TIMEOUT
        while not holds(found := self.ask(ANN, "instances")):
            assert time.monotonic() < deadline, found

    def expect_no_change(self) -> None:
        self.expected = self.ask(ANN, "instances")

    def check_unchanged(self) -> None:
        """Let each expected instance with a check send a heartbeat, and then compare them all."""
        before = {program: len(self.running[program].events("heartbeat")) for program in PROGRAMS}
        awaited = {service_id for service_id in self.expected if "checked" in service_id}
        deadline = time.monotonic() + TEST_TIMEOUT
        while awaited:
            assert time.monotonic() < deadline, f"no heartbeat of {awaited} has succeeded"
            time.sleep(0.1)
            for program, seen in before.items():
                awaited -= {it for (it,) in self.running[program].events("heartbeat")[seen:]}
        assert self.expected == self.ask(ANN, "instances")

    def use_and_withdraw(self, program: str, service_id: str) -> None:
        """Make each call of a provider, and wait for its effect."""
        if "checked" in service_id:
            self.ask(program, "set_status", service_id, "warning")
            self.wait_for(service_id, status="warning")
            self.ask(program, "set_status", service_id, "passing")
        self.ask(program, "maintain", service_id, True)
        self.wait_for(service_id, status="critical")
        self.ask(program, "maintain", service_id, False)
        self.ask(program, "set_tag", service_id, "v2")
        self.wait_for(service_id, status="passing", tags=["v2"])
        self.ask(program, "withdraw", service_id)
        self.wait_for_removal(service_id)

    def check_programs_work(self, programs: Iterable[str], *routes: str) -> None:
        for program, route in product(programs, routes):
            for kind in ("checked-block", "checked-plain"):
                self.use_and_withdraw(program, self.provide(program, route, kind))

    def check_logs(self) -> None:
        for process in self.started:
            assert [[str(process.library.quorum / "__init__.py")]] == process.events("imported")
            lines = process.log.read_text().splitlines()
            assert [] == [line for line in lines if " ERROR " in line or " differs" in line]


@pytest.fixture
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Registry]:
    monkeypatch.setenv("QUORUM_SECRET", new_secret())
    registry = Registry(tmp_path)
    try:
        yield registry
    finally:
        for process in registry.started:
            process.end(kill=True)
            print(f"--- {process.log.name}, {process.library}\n{process.log.read_text()[-3000:]}")


def test_a_rolling_upgrade_removes_no_provider(registry, old):
    """One server is rolled back halfway. The client agent stays at 0.11 throughout."""
    registry.launch_with(old, *SERVERS)
    for program in PROGRAMS:
        registry.ask(program, "hold_lock", program)
    providers = registry.provide_each_kind(ALL_SERVERS)
    maintained, absent = start_maintenance(registry, ALL_SERVERS)
    deregistered = registry.provide(OLD_PROGRAM, ALL_SERVERS, "checked-block")
    registry.ask(ANN, "deregister", deregistered)
    registry.provide(OLD_PROGRAM, AGENT, "checked-block")
    registry.expect_no_change()
    registry.check_programs_work([NEW_PROGRAM], ALL_SERVERS, AGENT)

    registry.install(ANN, NEW)
    registry.install(BOB, NEW, kill=True)
    registry.check_programs_work(PROGRAMS, BOB, CEM)
    registry.install(BOB, old)
    registry.install(CEM, NEW)
    assert [3, 3, 3] == registry.order(SERVERS, "library_version")
    registry.install(BOB, NEW)
    registry.wait_for_library_version(4)
    registry.check_programs_work([OLD_PROGRAM], ALL_SERVERS)
    registry.check_programs_work([NEW_PROGRAM], ALL_SERVERS, AGENT)
    registry.check_unchanged()

    registry.wait_for_more_than(registry.counts(PROGRAMS, "written"))
    assert {deregistered} == {service_id for (service_id,) in registry.events("not_registered")}
    check_maintenance_has_lasted(registry, ALL_SERVERS, maintained, absent)
    for service_id, program in providers.items():
        registry.use_and_withdraw(program, service_id)
    registry.check_logs()


def test_a_client_agent_is_upgraded_and_rolled_back(registry, old):
    """It is killed each time, because an agent that leaves takes its instances along."""
    registry.launch_with(old, ANN)
    providers = registry.provide_each_kind(AGENT)
    maintained, absent = start_maintenance(registry, AGENT)
    replaced = registry.provide(NEW_PROGRAM, AGENT, "block")
    registry.expect_no_change()

    registry.install(AGENT, NEW, kill=True)
    registry.check_programs_work(PROGRAMS, AGENT)
    registry.install(AGENT, old, kill=True)

    # The file `claims` stays behind, and says that a block provides this very definition.
    assert replaced.encode() in (registry.folder / AGENT / "claims").read_bytes()
    registry.ask(NEW_PROGRAM, "withdraw", replaced)
    registry.ask(OLD_PROGRAM, "provide", replaced, AGENT, "plain")
    registry.expect_no_change()
    registry.install(ANN, NEW, kill=True)
    registry.wait_for_library_version(4)
    registry.install(AGENT, NEW, kill=True)
    time.sleep(REREGISTER_SECONDS + 1)  # the agent then gives up on blocks that have not returned
    registry.check_unchanged()

    registry.install(AGENT, old, kill=True)  # the library version does not concern it
    registry.install(AGENT, NEW, kill=True)
    check_maintenance_has_lasted(registry, AGENT, maintained, absent)
    for service_id, program in providers.items():
        registry.use_and_withdraw(program, service_id)
    registry.check_logs()


def start_maintenance(registry: Registry, route: str) -> tuple[str, str]:
    """Return the IDs of two blocks in maintenance, of which the second has ended."""
    maintained, absent = (registry.provide(OLD_PROGRAM, route, "checked-block") for _ in range(2))
    for service_id in (maintained, absent):
        registry.ask(OLD_PROGRAM, "maintain", service_id, True)
    registry.ask(OLD_PROGRAM, "withdraw", absent)
    registry.wait_for_removal(absent)
    return maintained, absent


def check_maintenance_has_lasted(
    registry: Registry, route: str, maintained: str, absent: str
) -> None:
    registry.ask(OLD_PROGRAM, "provide", absent, route, "checked-block")
    for service_id in (maintained, absent):
        registry.wait_for(service_id, status="critical")
        registry.ask(OLD_PROGRAM, "maintain", service_id, False)
        registry.wait_for(service_id, status="passing")
