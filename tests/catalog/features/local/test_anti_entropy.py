"""Tests of anti-entropy against an unreliable catalog."""

from __future__ import annotations

import sys
from random import Random
from time import time
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from catalog.config.agent import AgentConfig
from catalog.errors import CatalogError, Indeterminate, NoLeader, NotRegistered, ProtocolError
from catalog.node.local.anti_entropy import AntiEntropy
from catalog.node.local.persistence import open_registration_files
from catalog.features.local.requests import (
    Deregister,
    Drain,
    Heartbeat,
    LocalService,
    LocalServices,
    Maintain,
    Register,
    RegisterLocalCheck,
)
from catalog.registry.services.checks import HttpCheck, Status, TcpCheck, TtlCheck
from catalog.features.services.commands import DeregisterNode, DeregisterService, RegisterService
from catalog.features.services.queries import GetNode
from catalog.registry.services.values import Node, Service
from catalog.limits import META_VALUE_CHARS_MAX
from catalog.port.identity import ClusterIdentity
from catalog.store.query import Reply
from catalog.store.write import Write, encode
from tests.catalog.stores import Registry

NODE = Node("n", "10.0.0.1")


class Catalog:
    """A registry that answers, or does not."""

    def __init__(self, write) -> None:
        self.registry = Registry()
        self.down = False
        self.writes = 0
        self.asked = 0
        self.loses_answers = False
        self._write = write

    async def __call__(self, request):
        await trio.sleep(0.01)
        if self.down:
            raise NoLeader("down")
        if isinstance(request, Write):
            encode(request.command)  # raises if it is too large
        match request:
            case GetNode(name):
                self.asked += 1
                value, index, _ = self.registry.find(GetNode(name))
                return Reply(value, index)
            case Write(command):
                self.writes += 1
                answer = self.do(command)
                if self.loses_answers:
                    raise Indeterminate("lost")
                return answer
        raise AssertionError(request)

    def do(self, command):
        (answer,) = self._write(self.registry, command)
        return answer

    def statuses(self):
        return {
            one.service.id: one.status
            for one in self.registry.lookup("web", healthy=False).instances
        }


@pytest.fixture
def catalog(write) -> Catalog:
    """An empty catalog."""
    return Catalog(write)


@pytest.fixture
async def anti_entropy(catalog, nursery) -> AntiEntropy:
    """The anti-entropy of one agent for that catalog."""
    anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1))
    nursery.start_soon(anti_entropy.run)
    return anti_entropy


async def test_registering_returns_when_the_catalog_has_it(catalog, anti_entropy, autojump_clock):
    """Registration and deregistration return the index of their write."""
    index = await anti_entropy.register(Register(Service("web")))
    assert index == catalog.registry.applied
    assert {"web": Status.PASSING} == catalog.statuses()

    await anti_entropy.deregister(Deregister("web"))
    assert {} == catalog.statuses()
    with pytest.raises(NotRegistered):
        await anti_entropy.deregister(Deregister("web"))


async def test_registrations_at_the_same_time_share_writes(catalog, anti_entropy, autojump_clock):
    """Registrations that arrive during a write share the next write."""
    async with trio.open_nursery() as nursery:
        for number in range(50):
            nursery.start_soon(anti_entropy.register, Register(Service("web", f"web-{number}")))

    assert 50 == len(catalog.statuses())
    assert catalog.writes <= 4


async def test_a_failed_write_is_retried_later(catalog, anti_entropy, autojump_clock):
    """The caller gets the error, and the agent keeps the registration."""
    await trio.sleep(1)
    catalog.down = True
    with pytest.raises(NoLeader):
        await anti_entropy.register(Register(Service("web")))
    await trio.sleep(100)
    assert {} == catalog.statuses()
    catalog.down = False
    await trio.sleep(30)

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_a_local_blocking_query_waits_until_the_service_differs(anti_entropy, autojump_clock):
    """The wait also ends at its timeout, and is skipped without a service to compare."""
    before, after = Service("web", port=1), Service("web", port=2)
    await anti_entropy.register(Register(before))
    began = trio.current_time()
    assert before == await anti_entropy.service(LocalService("web"))
    assert began == trio.current_time()
    assert before == await anti_entropy.service(LocalService("web", before, wait=7.0))
    assert began + 7.0 == trio.current_time()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(anti_entropy.register, Register(after))
        assert after == await anti_entropy.service(LocalService("web", before, wait=7.0))
    assert began + 8.0 > trio.current_time()
    assert await anti_entropy.service(LocalService("db", before, wait=7.0)) is None


async def test_tampering_is_repaired(catalog, anti_entropy, autojump_clock):
    """The full comparison repairs it within two intervals."""
    await anti_entropy.register(Register(Service("web")))
    catalog.do(DeregisterService("n", "web"))
    catalog.do(RegisterService("n", Service("web", "zombie")))
    await trio.sleep(125)
    assert {"web": Status.PASSING} == catalog.statuses()

    catalog.do(DeregisterNode("n"))
    await trio.sleep(125)
    assert {"web": Status.PASSING} == catalog.statuses()


async def test_a_change_costs_one_write_and_no_read(catalog, anti_entropy, autojump_clock):
    """The agent knows the catalog's state from its previous write."""
    await trio.sleep(1)  # the agent compares everything when it starts
    await anti_entropy.register(Register(Service("web")))
    before = catalog.writes, catalog.asked
    await anti_entropy.register(Register(Service("web", port=8080)))
    assert (before[0] + 1, before[1]) == (catalog.writes, catalog.asked)

    catalog.do(DeregisterNode("n"))  # then it is refused, and we look after all
    await anti_entropy.register(Register(Service("web", port=8081)))
    assert {"web": Status.PASSING} == catalog.statuses()


async def test_registering_again_restores_a_removed_service(catalog, anti_entropy, autojump_clock):
    """This repairs another client's removal before the next full comparison."""
    await anti_entropy.register(Register(Service("web")))
    catalog.do(DeregisterService("n", "web"))
    await anti_entropy.register(Register(Service("web")))

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_heartbeats_change_the_catalog_only_when_the_state_changes(
    catalog, anti_entropy, autojump_clock
):
    """An expired TTL changes the catalog too."""
    await anti_entropy.register(Register(Service("web", checks=[TtlCheck(5)])))
    writes = catalog.writes
    for _ in range(20):
        await anti_entropy.heartbeat(Heartbeat("web"))
        await trio.sleep(1)
    assert {"web": Status.PASSING} == catalog.statuses()
    assert 1 >= catalog.writes - writes

    await trio.sleep(6)
    assert {"web": Status.CRITICAL} == catalog.statuses()


async def test_a_service_that_stays_critical_is_removed(catalog, anti_entropy, autojump_clock):
    """It is removed from the agent and from the catalog."""
    await anti_entropy.register(
        Register(Service("web", checks=[TtlCheck(5, deregister_critical_after=10)]))
    )
    await trio.sleep(11)

    assert {} == catalog.statuses()
    assert {} == anti_entropy.local.services


async def test_a_heartbeat_needs_its_check(anti_entropy, autojump_clock):
    """The error says what is missing."""
    with pytest.raises(NotRegistered, match="no service 'web'"):
        await anti_entropy.heartbeat(Heartbeat("web"))
    await anti_entropy.register(Register(Service("web", checks=[TcpCheck("h:1")])))
    with pytest.raises(NotRegistered, match="no TTL check"):
        await anti_entropy.heartbeat(Heartbeat("web"))


async def test_an_oversized_batch_is_split(catalog, anti_entropy, autojump_clock):
    """The test registers a hundred services with the largest allowed metadata."""
    meta = {str(number): "x" * META_VALUE_CHARS_MAX for number in range(64)}
    async with trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(
                anti_entropy.register, Register(Service("web", f"web-{number}", meta=meta))
            )

    assert 100 == len(catalog.statuses())


async def test_outputs_alone_are_written_now_and_then(catalog, anti_entropy, autojump_clock):
    """A status is written at once; an output that changes with every report, rarely."""
    await anti_entropy.register(Register(Service("web", checks=[TtlCheck(5)])))
    await anti_entropy.heartbeat(Heartbeat("web"))
    await trio.sleep(0.1)
    asked, writes = catalog.asked, catalog.writes
    for number in range(900):
        await anti_entropy.heartbeat(Heartbeat("web", output=str(number)))
        await trio.sleep(1)

    (web,) = catalog.registry.lookup("web").instances
    assert 2 <= catalog.writes - writes <= 6
    assert 8 <= catalog.asked - asked <= 25  # full comparisons, and no others
    assert 450 <= int(web.checks[0].output)


async def test_registrations_survive_their_agent(catalog, nursery, tmp_path, autojump_clock):
    """External registrations return with checks, draining and maintenance; removed ones do not."""

    def start() -> AntiEntropy:
        files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
        return AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)

    anti_entropy = start()
    await anti_entropy.register(Register(Service("web", checks=[TtlCheck(5)])))
    await anti_entropy.register(Register(Service("gone")))
    await anti_entropy.register(Register(Service("own"), keep=False))
    await anti_entropy.register_check(RegisterLocalCheck(TcpCheck("h:1", id="c"), "web"))
    await anti_entropy.register_check(RegisterLocalCheck(TcpCheck("h:2", id="of-own"), "own"))
    await anti_entropy.drain(Drain("web", True))
    await anti_entropy.maintain(Maintain("web", reason="repairs"))
    await anti_entropy.maintain(Maintain(reason="moving house"))
    await anti_entropy.deregister(Deregister("gone"))

    again = start()
    assert {"web": Service("web", checks=[TtlCheck(5)], terminating=True)} == again.local.services
    assert anti_entropy.local.states.keys() - again.local.states.keys() == {"of-own"}
    assert "repairs" == again.local.states["_service_maintenance:web"].notes
    assert "moving house" == again.local.states["_node_maintenance"].notes
    nursery.start_soon(again.run)
    await trio.sleep(9)  # its own process may register the third one again
    assert ["own", "web"] == [one.service.id for one in catalog.registry.node("n").instances]
    await trio.sleep(2)
    assert ["web"] == [one.service.id for one in catalog.registry.node("n").instances]


async def test_a_crash_between_disk_and_catalog_leaves_no_zombie(
    catalog, nursery, tmp_path, autojump_clock
):
    """A service that was deregistered while no server answered does not come back."""
    files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
    anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)
    await anti_entropy.register(Register(Service("web")))
    catalog.down = True
    with pytest.raises(NoLeader):
        await anti_entropy.deregister(Deregister("web"))
    catalog.down = False

    files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
    again = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)
    assert {"web": Status.PASSING} == catalog.statuses()
    nursery.start_soon(again.run)
    await trio.sleep(1)
    assert {} == catalog.statuses()


async def test_an_agent_that_left_comes_back_with_its_services(catalog, tmp_path, autojump_clock):
    """They leave the catalog, and stay on the disk."""
    files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
    anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)
    await anti_entropy.register(Register(Service("web")))
    await anti_entropy.clear()
    assert {} == catalog.statuses()

    files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
    assert [Service("web")] == list(files.saved.services)


async def test_a_full_disk_fails_the_registration(catalog, tmp_path, autojump_clock):
    """The service is there until the agent stops, and the error says so."""
    files = open_registration_files(AgentConfig("n", data_dir=tmp_path / "d"))
    (tmp_path / "d").write_text("a file where the directory should be")
    anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)
    with pytest.raises(CatalogError, match="cannot be written"):
        await anti_entropy.register(Register(Service("web")))

    assert ["web"] == list(anti_entropy.local.services)
    (tmp_path / "d").unlink()
    await anti_entropy.register(Register(Service("db")))
    assert ["db", "web"] == [
        one.id
        for one in open_registration_files(AgentConfig("n", data_dir=tmp_path / "d")).saved.services
    ]


async def test_a_burst_of_registrations_shares_files(
    catalog, tmp_path, autojump_clock, monkeypatch
):
    """Registrations that arrive while the file is written share the next write."""
    files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
    writes = 0
    save = files.save

    def counting(saved) -> None:
        nonlocal writes
        writes += 1
        save(saved)

    monkeypatch.setattr(files, "save", counting)
    anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)
    async with trio.open_nursery() as nursery:
        for number in range(200):
            nursery.start_soon(anti_entropy.register, Register(Service("web", f"web-{number}")))

    assert writes <= 3
    assert 200 == len(open_registration_files(AgentConfig("n", data_dir=tmp_path)).saved.services)


class KnownAgents:
    """A stub of the member list that signals changes."""

    identity = ClusterIdentity()

    def __init__(self) -> None:
        self.servers = {"s1": ("h", 1)}
        self.me = SimpleNamespace(address=("10.0.0.7", 1))
        self.bell = trio.Event()

    async def wait_change(self) -> None:
        await self.bell.wait()

    def become(self, *names: str) -> None:
        self.servers = dict.fromkeys(names, ("h", 1))
        self.bell.set()
        self.bell = trio.Event()


async def test_the_node_follows_the_address_of_its_agent(anti_entropy, nursery, autojump_clock):
    """A catalog that has lost the node would otherwise get it back with the old address."""
    agents = KnownAgents()
    nursery.start_soon(anti_entropy.follow, agents)
    await trio.sleep(1)
    agents.become("s1")
    await trio.sleep(1)
    assert "10.0.0.7" == anti_entropy.local.node.address


async def test_an_outage_is_logged_once_and_so_is_its_end(
    catalog, anti_entropy, caplog, autojump_clock
):
    """The agent makes many attempts meanwhile."""
    await trio.sleep(1000)
    catalog.down = True
    await trio.sleep(280)
    catalog.down = False
    await trio.sleep(100)

    assert [
        "changes on this node do not reach the catalog",
        "changes on this node reach the catalog again",
    ] == [message.partition(":")[0] for message in caplog.messages]


async def test_a_new_server_triggers_an_early_comparison(
    catalog, anti_entropy, nursery, autojump_clock
):
    """A new server may lack entries; a server that leaves causes no comparison."""
    agents = KnownAgents()
    nursery.start_soon(anti_entropy.follow, agents)
    await anti_entropy.register(Register(Service("web")))
    catalog.do(DeregisterService("n", "web"))
    await trio.sleep(1)
    agents.become()
    await trio.sleep(4)
    assert {} == catalog.statuses()
    agents.become("s2")
    await trio.sleep(4)
    assert {"web": Status.PASSING} == catalog.statuses()


async def test_leaving_deregisters_all_services(catalog, anti_entropy, autojump_clock):
    """The services are deregistered before the agent leaves."""
    await anti_entropy.register(Register(Service("web", "a")))
    await anti_entropy.register(Register(Service("web", "b")))
    await anti_entropy.clear()

    assert {} == catalog.statuses()


async def test_the_index_is_one_at_which_the_catalog_has_it(catalog, nursery, autojump_clock):
    """This holds even if the answer to the write was lost."""
    anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1))
    await anti_entropy.register(Register(Service("web", "first")))
    catalog.loses_answers = True
    with pytest.raises(Indeterminate):
        await anti_entropy.register(Register(Service("web", "second")))

    assert catalog.registry.applied == await anti_entropy.flush()


def agent_on(catalog, directory) -> AntiEntropy:
    """Return the registrations of an agent with a data directory."""
    files = open_registration_files(AgentConfig("n", data_dir=directory))
    return AntiEntropy(NODE, catalog, interval=60.0, random=Random(1), files=files)


async def run_for(anti_entropy: AntiEntropy, seconds: float) -> None:
    with trio.move_on_after(seconds):
        await anti_entropy.run()


async def test_a_restart_changes_no_check(catalog, tmp_path, autojump_clock):
    """The last results count until their TTL is over, or until the next probe."""
    anti_entropy = agent_on(catalog, tmp_path)
    checks = (TtlCheck(600, id="ttl"), TcpCheck("h:1", id="tcp", success_before_passing=3))
    await anti_entropy.register(Register(Service("web", checks=checks)))
    for _ in range(3):
        anti_entropy.report("ttl", Status.PASSING, "busy")
        anti_entropy.report("tcp", Status.PASSING, "connected")
    await run_for(anti_entropy, 1)
    assert {"web": Status.PASSING} == catalog.statuses()

    anti_entropy = agent_on(catalog, tmp_path)
    writes = catalog.writes
    await run_for(anti_entropy, 1)
    assert writes == catalog.writes
    assert ["busy", "connected"] == [one.output for one in anti_entropy.local.states.values()]

    await run_for(anti_entropy, 600)
    assert {"web": Status.CRITICAL} == catalog.statuses()


async def test_services_that_are_registered_again_keep_their_status(
    catalog, tmp_path, autojump_clock
):
    """The agent's own process registers its services after each start."""
    service = Service("web", checks=[TtlCheck(600)])
    for _ in range(2):
        anti_entropy = agent_on(catalog, tmp_path)
        await anti_entropy.register(Register(service, keep=False))
        if catalog.statuses() == {"web": Status.CRITICAL}:
            await anti_entropy.heartbeat(Heartbeat("web"))
        await run_for(anti_entropy, 1)

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_an_old_result_does_not_count(catalog, tmp_path, autojump_clock, monkeypatch):
    """A TTL goes on while the agent is stopped."""
    anti_entropy = agent_on(catalog, tmp_path)
    await anti_entropy.register(Register(Service("web", checks=[TtlCheck(600)])))
    await anti_entropy.heartbeat(Heartbeat("web"))
    await run_for(anti_entropy, 1)
    now = time()
    monkeypatch.setattr("catalog.node.local.persistence.time", lambda: now + 700)

    assert [Status.CRITICAL] == [
        one.status for one in agent_on(catalog, tmp_path).local.states.values()
    ]


async def test_a_refused_registration_leaves_no_trace(
    catalog, anti_entropy, tmp_path, autojump_clock
):
    """Later ones succeed, and the service that it should replace stays."""
    large = Service(
        "web",
        port=1,
        extensions={"x": "y" * 65_000},
        checks=[HttpCheck("http://h/" + "\U0001f40d" * 8000, id=str(n)) for n in range(32)],
    )
    await anti_entropy.register(Register(Service("web"), owner="1"))
    for name in ("web", "db"):
        with pytest.raises(ProtocolError, match="bytes"):
            await anti_entropy.register(Register(evolve(large, id=name)))
    with pytest.raises(ValueError, match="belongs to the node"):
        await anti_entropy.register(Register(Service("db", checks=[TtlCheck(5, id="serfHealth")])))
    await anti_entropy.register(Register(Service("web", "other")))

    assert [Service("web", "other"), Service("web")] == [
        *await anti_entropy.services(LocalServices())
    ]
    assert {"web", "other"} == catalog.statuses().keys()
    await anti_entropy.deregister(Deregister("web", owner="1"))
    assert {"other"} == catalog.statuses().keys()


async def test_the_first_owner_does_not_deregister_the_second(
    catalog, anti_entropy, autojump_clock
):
    """A new release starts before the old one ends; after a restart both register again."""
    old, new = Service("web", port=1), Service("web", port=2)
    await anti_entropy.register(Register(old, owner="1"))
    await anti_entropy.register(Register(new, owner="2"))
    await anti_entropy.deregister(Deregister("web", owner="1"))
    await anti_entropy.register(Register(old, owner="1"))
    assert new == anti_entropy.local.service("web")

    await anti_entropy.deregister(Deregister("web", owner="2"))
    assert old == anti_entropy.local.service("web")
    await anti_entropy.deregister(Deregister("web", owner="1"))
    assert {} == catalog.statuses()


async def test_the_cost_of_a_report_is_independent_of_other_services(catalog, nursery):
    """The cost is counted in function calls, and includes reports that change the status."""
    calls = []
    for size in (10, 1000):
        anti_entropy = AntiEntropy(NODE, catalog, interval=60.0, random=Random(1))
        for number in range(size):
            anti_entropy.local.register(
                Service("web", f"w{number}", checks=[TtlCheck(60)]), now=0.0
            )
        await anti_entropy.flush()
        count = 0

        def counting(_frame, event, _argument) -> None:
            nonlocal count
            count += event == "call"

        sys.setprofile(counting)
        for status in (Status.PASSING, Status.WARNING, Status.WARNING):
            await anti_entropy.heartbeat(Heartbeat("w5", status))
            assert anti_entropy.local.deadline
            await anti_entropy.flush()
        sys.setprofile(None)
        calls.append(count)

    assert calls[1] < 1.5 * calls[0]


async def test_a_change_of_status_is_logged_with_its_output(anti_entropy, caplog, autojump_clock):
    """The log thus says why a service is critical."""
    caplog.set_level("INFO", "catalog")
    await anti_entropy.register(Register(Service("web", checks=[TtlCheck(5, id="c")])))
    for status, output in ((Status.PASSING, "fine"), (Status.CRITICAL, "503 Service Unavailable")):
        for _ in range(2):
            anti_entropy.report("c", status, output)

    assert [
        "web is passing: check 'c': fine",
        "web is critical: check 'c': 503 Service Unavailable",
    ] == [one.getMessage() for one in caplog.records if "check" in one.getMessage()]


async def test_registrations_in_an_outage_fail_together(autojump_clock):
    """Each attempt is held for seconds, so one for each caller would keep the last for minutes."""
    attempts = []

    async def ask(request):
        attempts.append(request)
        await trio.sleep(7)
        raise NoLeader("down")

    async def register(name):
        with pytest.raises(NoLeader, match=r"^down; the agent keeps the change[^;]*$"):
            await agent.register(Register(Service(name)))

    agent = AntiEntropy(NODE, ask, interval=60.0, random=Random(1))
    async with trio.open_nursery() as nursery:
        for number in range(50):
            nursery.start_soon(register, f"web-{number}")

    assert len(attempts) <= 2


async def test_registering_again_during_a_write_repairs_the_catalog(
    catalog, anti_entropy, nursery, autojump_clock
):
    """The entries that the other write remembers are outdated."""
    await anti_entropy.register(Register(Service("web")))
    await trio.sleep(1)
    catalog.do(DeregisterService("n", "web"))
    nursery.start_soon(anti_entropy.register, Register(Service("db")))
    await trio.sleep(0.005)
    await anti_entropy.register(Register(Service("web")))

    assert {"web": Status.PASSING} == catalog.statuses()
