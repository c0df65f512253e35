"""Tests of anti-entropy against an unreliable catalog."""

from __future__ import annotations

import sys
from contextlib import suppress
from time import time

import pytest
import trio
from attrs import evolve

from catalog._agent.local.persistence import RegistrationFiles, open_registration_files
from catalog._agent.local.registrar import Registrar
from catalog._cluster.callers import UNRESTRICTED as ANYONE
from catalog._cluster.config.agent import AgentConfig
from catalog._registry.services.checks import Status, TcpCheck, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import Service
from catalog.errors import (
    Indeterminate,
    NoLeader,
    NotRegistered,
    Overloaded,
    QuorumError,
    Unavailable,
)
from catalog.limits import META_VALUE_CHARS_MAX
from catalog.testing import open_cluster
from quorum import Config
from quorum.lowlevel import MemoryStorage
from tests.catalog.agent.local.fake_catalog import Catalog, KnownAgents, register, registrar_for


@pytest.fixture
def catalog() -> Catalog:
    """An empty catalog."""
    return Catalog()


@pytest.fixture
async def agents() -> KnownAgents:
    return KnownAgents()


@pytest.fixture
async def registrar(catalog, agents, nursery) -> Registrar:
    """The running registrar of one agent for that catalog."""
    registrar = registrar_for(catalog, agents=agents)
    nursery.start_soon(registrar.run)
    return registrar


async def test_registering_returns_when_the_catalog_has_it(catalog, registrar, autojump_clock):
    """Registration and deregistration return the index of their write."""
    index = await registrar.register(ANYONE, Service("web"))
    assert [index] == [instance.modify_index for instance in catalog.instances()]
    assert {"web": Status.PASSING} == catalog.statuses()

    await registrar.deregister(ANYONE, "web")
    assert {} == catalog.statuses()
    with pytest.raises(NotRegistered):
        await registrar.deregister(ANYONE, "web")


async def test_registrations_at_the_same_time_share_writes(catalog, registrar, autojump_clock):
    """Registrations that arrive during a write share the next write."""
    async with trio.open_nursery() as nursery:
        for number in range(50):
            nursery.start_soon(registrar.register, ANYONE, Service("web", f"web-{number}"))

    assert 50 == len(catalog.statuses())
    assert len(catalog.write_times) <= 5


async def test_a_failed_write_is_retried_later(catalog, registrar, autojump_clock):
    """The caller gets the error, and the agent keeps the registration."""
    await trio.sleep(1)
    catalog.down = True
    with pytest.raises(NoLeader):
        await registrar.register(ANYONE, Service("web"))
    await trio.sleep(100)
    assert {} == catalog.statuses()
    catalog.down = False
    await trio.sleep(30)

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_a_local_blocking_query_waits_until_the_service_differs(registrar, autojump_clock):
    """The wait also ends at its timeout, and is skipped without a service to compare."""
    before, after = Service("web", port=1), Service("web", port=2)
    await registrar.register(ANYONE, before)
    began = trio.current_time()
    assert before == await registrar.service(ANYONE, "web")
    assert began == trio.current_time()
    assert before == await registrar.service(ANYONE, "web", before, wait=7.0)
    assert began + 7.0 == trio.current_time()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(registrar.register, ANYONE, after)
        assert after == await registrar.service(ANYONE, "web", before, wait=7.0)
    assert began + 8.0 > trio.current_time()
    assert await registrar.service(ANYONE, "db", before, wait=7.0) is None


async def test_anti_entropy_reverts_external_changes_to_the_catalog(
    catalog, registrar, autojump_clock
):
    """The full comparison repairs it within two intervals."""
    await registrar.register(ANYONE, Service("web"))
    catalog.store.do(Services.deregister_service, "n", "web")
    catalog.store.do(Services.register_service, "n", Service("web", "zombie"))
    await trio.sleep(125)
    assert {"web": Status.PASSING} == catalog.statuses()

    catalog.store.do(Services.deregister_node, "n")
    await trio.sleep(125)
    assert {"web": Status.PASSING} == catalog.statuses()


async def test_a_change_costs_one_write_and_no_read(catalog, registrar, autojump_clock):
    """The agent writes the whole registration, whatever the catalog has of it."""
    await trio.sleep(1)  # the agent compares everything when it starts
    await registrar.register(ANYONE, Service("web"))
    before = catalog.writes, catalog.asked
    await registrar.register(ANYONE, Service("web", port=8080))
    assert (before[0] + 1, before[1]) == (catalog.writes, catalog.asked)

    catalog.store.do(Services.deregister_node, "n")  # then it is refused, and we look after all
    await registrar.register(ANYONE, Service("web", port=8081))
    assert {"web": Status.PASSING} == catalog.statuses()


async def test_registering_again_restores_a_removed_service(catalog, registrar, autojump_clock):
    """This repairs another client's removal before the next full comparison."""
    await registrar.register(ANYONE, Service("web"))
    catalog.store.do(Services.deregister_service, "n", "web")
    await registrar.register(ANYONE, Service("web"))

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_heartbeats_change_the_catalog_only_when_the_state_changes(
    catalog, registrar, autojump_clock
):
    """An expired TTL changes the catalog too."""
    await registrar.register(ANYONE, Service("web", checks=[TtlCheck(5)]))
    writes = catalog.writes
    for _ in range(20):
        await registrar.heartbeat(ANYONE, "web")
        await trio.sleep(1)
    assert {"web": Status.PASSING} == catalog.statuses()
    assert 1 >= catalog.writes - writes

    await trio.sleep(6)
    assert {"web": Status.CRITICAL} == catalog.statuses()


async def test_a_service_that_stays_critical_is_removed(catalog, registrar, autojump_clock):
    """It is removed from the agent and from the catalog."""
    await registrar.register(
        ANYONE, Service("web", checks=[TtlCheck(5, deregister_critical_after=10)])
    )
    await trio.sleep(11)

    assert {} == catalog.statuses()
    assert {} == registrar.local.services


async def test_a_heartbeat_needs_its_check(registrar, autojump_clock):
    """The error says what is missing."""
    with pytest.raises(NotRegistered, match="no service 'web'"):
        await registrar.heartbeat(ANYONE, "web")
    await registrar.register(ANYONE, Service("web", checks=[TcpCheck("h:1")]))
    with pytest.raises(NotRegistered, match="no TTL check"):
        await registrar.heartbeat(ANYONE, "web")


@pytest.mark.long
async def test_an_oversized_batch_is_split(autojump_clock):
    """Together these services with the largest allowed metadata exceed a message of Raft."""
    meta = {str(number): "x" * META_VALUE_CHARS_MAX for number in range(64)}
    async with open_cluster(servers=1, clients=1) as cluster:
        agent = cluster.nodes["c1"]
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(agent.register, Service("web", f"web-{number}", meta=meta))

        assert 100 == len((await agent.lookup("web")).instances)


async def test_output_only_changes_are_synced_periodically(catalog, registrar, autojump_clock):
    """A status is written at once; an output that changes with every report, rarely."""
    await registrar.register(ANYONE, Service("web", checks=[TtlCheck(5)]))
    await registrar.heartbeat(ANYONE, "web")
    await trio.sleep(0.1)
    asked, writes = catalog.asked, catalog.writes
    for number in range(900):
        await registrar.heartbeat(ANYONE, "web", output=str(number))
        await trio.sleep(1)

    (web,) = catalog.instances()
    assert 2 <= catalog.writes - writes <= 6
    assert 8 <= catalog.asked - asked <= 25  # full comparisons, and no others
    assert 450 <= int(web.checks[0].output)


async def test_registrations_survive_their_agent(catalog, nursery, tmp_path, autojump_clock):
    """External registrations return with checks, draining and maintenance; removed ones do not."""
    registrar = registrar_for(catalog, tmp_path)
    await registrar.register(ANYONE, Service("web", checks=[TtlCheck(5)]))
    await registrar.register(ANYONE, Service("gone"))
    await registrar.register(ANYONE, Service("own"), keep=False)
    await registrar.register_check(ANYONE, TcpCheck("h:1", id="c"), "web")
    await registrar.register_check(ANYONE, TcpCheck("h:2", id="of-own"), "own")
    await registrar.drain(ANYONE, "web")
    await registrar.maintain(ANYONE, "web", reason="repairs")
    await registrar.maintain(ANYONE, reason="moving house")
    await registrar.deregister(ANYONE, "gone")

    again = registrar_for(catalog, tmp_path)
    assert {"web": Service("web", checks=[TtlCheck(5)], terminating=True)} == again.local.services
    assert registrar.local.states.keys() - again.local.states.keys() == {"of-own"}
    assert "repairs" == again.local.states["_service_maintenance:web"].notes
    assert "moving house" == again.local.states["_node_maintenance"].notes
    nursery.start_soon(again.run)
    await trio.sleep(9)  # its own process may register the third one again
    assert ["own", "web"] == [instance.service.id for instance in catalog.node("n").instances]
    await trio.sleep(2)
    assert ["web"] == [instance.service.id for instance in catalog.node("n").instances]


async def test_a_crash_between_disk_and_catalog_leaves_no_zombie(
    catalog, nursery, tmp_path, autojump_clock
):
    """A service that was deregistered while no server answered does not come back."""
    registrar = registrar_for(catalog, tmp_path)
    await registrar.register(ANYONE, Service("web"))
    catalog.down = True
    with pytest.raises(NoLeader):
        await registrar.deregister(ANYONE, "web")
    catalog.down = False

    again = registrar_for(catalog, tmp_path)
    assert {"web": Status.PASSING} == catalog.statuses()
    nursery.start_soon(again.run)
    await trio.sleep(1)
    assert {} == catalog.statuses()


async def test_an_agent_that_left_comes_back_with_its_services(catalog, tmp_path, autojump_clock):
    """They leave the catalog, and stay on the disk."""
    registrar = registrar_for(catalog, tmp_path)
    await registrar.register(ANYONE, Service("web"))
    await registrar.leave()
    assert {} == catalog.statuses()

    files = open_registration_files(AgentConfig("n", data_dir=tmp_path))
    assert [Service("web")] == list(files.saved.services)


async def test_a_full_disk_fails_the_registration(catalog, tmp_path, autojump_clock):
    """The service is there until the agent stops, and the error says so."""
    registrar = registrar_for(catalog, tmp_path / "d")
    (tmp_path / "d").write_text("a file where the directory should be")
    with pytest.raises(QuorumError, match="cannot be written"):
        await registrar.register(ANYONE, Service("web"))

    assert ["web"] == list(registrar.local.services)
    (tmp_path / "d").unlink()
    await registrar.register(ANYONE, Service("db"))
    assert ["db", "web"] == [
        service.id
        for service in open_registration_files(
            AgentConfig("n", data_dir=tmp_path / "d")
        ).saved.services
    ]


async def test_a_burst_of_registrations_shares_files(
    catalog, tmp_path, autojump_clock, monkeypatch
):
    """Registrations that arrive while the file is written share the next write."""
    registrar = registrar_for(catalog, tmp_path)
    writes = 0
    save = RegistrationFiles.save

    def counting(files, saved) -> None:
        nonlocal writes
        writes += 1
        save(files, saved)

    monkeypatch.setattr(RegistrationFiles, "save", counting)
    async with trio.open_nursery() as nursery:
        for number in range(200):
            nursery.start_soon(registrar.register, ANYONE, Service("web", f"web-{number}"))

    assert writes <= 3
    assert 200 == len(open_registration_files(AgentConfig("n", data_dir=tmp_path)).saved.services)


async def test_the_node_follows_the_address_of_its_agent(registrar, agents, autojump_clock):
    """A catalog that has lost the node would otherwise get it back with the old address."""
    await trio.sleep(1)
    agents.me = evolve(agents.me, address=("10.0.0.7", 1))
    agents.become("s1")
    await trio.sleep(1)
    assert "10.0.0.7" == registrar.local.node.address


async def test_an_outage_and_its_end_are_each_logged_once(
    catalog, registrar, caplog, autojump_clock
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


async def test_a_new_server_triggers_an_early_full_sync(catalog, registrar, agents, autojump_clock):
    """A new server may lack entries; a server that leaves causes no comparison."""
    await registrar.register(ANYONE, Service("web"))
    catalog.store.do(Services.deregister_service, "n", "web")
    await trio.sleep(1)
    agents.become()
    await trio.sleep(4)
    assert {} == catalog.statuses()
    agents.become("s2")
    await trio.sleep(4)
    assert {"web": Status.PASSING} == catalog.statuses()


async def test_leaving_deregisters_all_services(catalog, registrar, autojump_clock):
    """The services are deregistered before the agent leaves."""
    await registrar.register(ANYONE, Service("web", "a"))
    await registrar.register(ANYONE, Service("web", "b"))
    await registrar.leave()

    assert {} == catalog.statuses()


async def test_register_returns_an_index_that_includes_the_service(
    catalog, nursery, autojump_clock
):
    """This holds even if the answer to the write was lost."""
    registrar = registrar_for(catalog)
    await registrar.register(ANYONE, Service("web", "first"))
    catalog.loses_answers = True
    with pytest.raises(Indeterminate):
        await registrar.register(ANYONE, Service("web", "first", port=2))

    assert catalog.store.index == await registrar.anti_entropy.write("first")


async def run_for(registrar: Registrar, seconds: float) -> None:
    with trio.move_on_after(seconds):
        await registrar.run()


async def test_a_restart_changes_no_check(catalog, tmp_path, autojump_clock):
    """The last results count until their TTL is over, or until the next probe."""
    registrar = registrar_for(catalog, tmp_path)
    checks = (TtlCheck(600, id="ttl"), TcpCheck("h:1", id="tcp", success_before_passing=3))
    await registrar.register(ANYONE, Service("web", checks=checks))
    for _ in range(3):
        registrar.take_result("ttl", Status.PASSING, "busy")
        registrar.take_result("tcp", Status.PASSING, "connected")
    await run_for(registrar, 1)
    assert {"web": Status.PASSING} == catalog.statuses()

    registrar = registrar_for(catalog, tmp_path)
    writes = catalog.writes
    await run_for(registrar, 1)
    assert writes == catalog.writes
    assert ["busy", "connected"] == [state.output for state in registrar.local.states.values()]

    await run_for(registrar, 600)
    assert {"web": Status.CRITICAL} == catalog.statuses()


async def test_services_that_are_registered_again_keep_their_status(
    catalog, tmp_path, autojump_clock
):
    """The agent's own process registers its services after each start."""
    service = Service("web", checks=[TtlCheck(600)])
    for _ in range(2):
        registrar = registrar_for(catalog, tmp_path)
        await registrar.register(ANYONE, service, keep=False)
        if catalog.statuses() == {"web": Status.CRITICAL}:
            await registrar.heartbeat(ANYONE, "web")
        await run_for(registrar, 1)

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_an_outdated_check_result_is_not_restored(
    catalog, tmp_path, autojump_clock, monkeypatch
):
    """A TTL goes on while the agent is stopped."""
    registrar = registrar_for(catalog, tmp_path)
    await registrar.register(ANYONE, Service("web", checks=[TtlCheck(600)]))
    await registrar.heartbeat(ANYONE, "web")
    await run_for(registrar, 1)
    now = time()
    monkeypatch.setattr("catalog._agent.local.persistence.time", lambda: now + 700)

    assert [Status.CRITICAL] == [
        state.status for state in registrar_for(catalog, tmp_path).local.states.values()
    ]


async def test_a_refused_registration_leaves_no_trace(catalog, registrar, tmp_path, autojump_clock):
    """Later ones succeed, and the service that it should replace stays."""
    large = Service("web", port=1, extensions={"x": "y" * 65_000})
    catalog.too_large = lambda *arguments: any(
        getattr(argument, "extensions", "") for argument in arguments
    )
    await registrar.register(ANYONE, Service("web"), owner="1")
    for name in ("web", "db"):
        with pytest.raises(ValueError, match="bytes"):
            await registrar.register(ANYONE, evolve(large, id=name))
    with pytest.raises(ValueError, match="belongs to the node"):
        await registrar.register(ANYONE, Service("db", checks=[TtlCheck(5, id="serfHealth")]))
    await registrar.register(ANYONE, Service("web", "other"))

    assert [Service("web", "other"), Service("web")] == [*await registrar.services(ANYONE)]
    assert {"web", "other"} == catalog.statuses().keys()
    await registrar.deregister(ANYONE, "web", owner="1")
    assert {"other"} == catalog.statuses().keys()


async def test_the_first_owner_does_not_deregister_the_second(catalog, registrar, autojump_clock):
    """A new release starts before the old one ends; after a restart both register again."""
    old, new = Service("web", port=1), Service("web", port=2)
    await registrar.register(ANYONE, old, owner="1")
    await registrar.register(ANYONE, new, owner="2")
    await registrar.deregister(ANYONE, "web", owner="1")
    await registrar.register(ANYONE, old, owner="1")
    assert new == registrar.local.service("web")

    await registrar.deregister(ANYONE, "web", owner="2")
    assert old == registrar.local.service("web")
    await registrar.deregister(ANYONE, "web", owner="1")
    assert {} == catalog.statuses()


async def test_the_cost_of_a_report_is_independent_of_other_services(catalog, nursery):
    """The cost is counted in function calls, and includes reports that change the status."""
    calls = []
    for size in (10, 1000):
        registrar = registrar_for(catalog)
        for number in range(size):
            register(registrar.local, Service("web", f"w{number}", checks=[TtlCheck(60)]), now=0.0)
        await registrar.anti_entropy.write("")
        count = 0

        def counting(_frame, event, _argument) -> None:
            nonlocal count
            count += event == "call"

        sys.setprofile(counting)
        for status in (Status.PASSING, Status.WARNING, Status.WARNING):
            await registrar.heartbeat(ANYONE, "w5", status)
            assert registrar.local.deadline
            await registrar.anti_entropy.write("")
        sys.setprofile(None)
        calls.append(count)

    assert calls[1] < 1.5 * calls[0]


async def test_a_change_of_status_is_logged_with_its_output(registrar, caplog, autojump_clock):
    """The log thus says why a service is critical."""
    caplog.set_level("INFO", "catalog")
    await registrar.register(ANYONE, Service("web", checks=[TtlCheck(5, id="c")]))
    for status, output in ((Status.PASSING, "fine"), (Status.CRITICAL, "503 Service Unavailable")):
        for _ in range(2):
            registrar.take_result("c", status, output)

    assert [
        "web is passing: check 'c': fine",
        "web is critical: check 'c': 503 Service Unavailable",
    ] == [record.getMessage() for record in caplog.records if "check" in record.getMessage()]


async def test_registrations_in_an_outage_fail_together(catalog, autojump_clock):
    """Each attempt is held for seconds, so one for each caller would keep the last for minutes."""
    catalog.down, catalog.seconds = True, 7.0

    async def register(name):
        with pytest.raises(NoLeader, match=r"^down; the agent keeps the change[^;]*$"):
            await agent.register(ANYONE, Service(name))

    agent = registrar_for(catalog)
    async with trio.open_nursery() as nursery:
        for number in range(50):
            nursery.start_soon(register, f"web-{number}")

    assert catalog.attempts <= 2


async def test_registering_again_during_a_write_repairs_the_catalog(
    catalog, registrar, nursery, autojump_clock
):
    """The other write does not carry it."""
    await registrar.register(ANYONE, Service("web"))
    await trio.sleep(1)
    catalog.store.do(Services.deregister_service, "n", "web")
    nursery.start_soon(registrar.register, ANYONE, Service("db"))
    await trio.sleep(0.005)
    await registrar.register(ANYONE, Service("web"))

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_a_shed_registration_is_kept_and_retried_with_backoff(
    catalog, registrar, autojump_clock
):
    """A full disk refuses at once, so without a pause the agent would flood the servers."""
    await trio.sleep(1)
    catalog.is_overloaded = True
    with pytest.raises(Overloaded, match="the agent keeps the change"):
        await registrar.register(ANYONE, Service("web"))
    await trio.sleep(100)
    assert catalog.attempts < 50
    catalog.is_overloaded = False
    await trio.sleep(16)

    assert {"web": Status.PASSING} == catalog.statuses()


async def test_no_provider_is_lost_if_all_register_while_syncs_are_slow(
    autojump_clock, monkeypatch
):
    """They register only once, and leave the retries to their agent."""
    providers, persist = 300, MemoryStorage.persist

    async def persist_slowly(storage, batch):
        await trio.sleep(0.8)
        await persist(storage, batch)

    async def provide(number):
        with suppress(Unavailable, Indeterminate):
            await agent.register(Service("web", f"web-{number}", port=1000 + number))

    async with open_cluster(configure=lambda config: evolve(config, raft=Config())) as cluster:
        agent = cluster.nodes["c1"]
        await agent.register(Service("logs"))
        with monkeypatch.context() as patch:
            patch.setattr(MemoryStorage, "persist", persist_slowly)
            patch.setattr(MemoryStorage, "persist_nowait", lambda *_: False)
            async with trio.open_nursery() as nursery:
                for number in range(providers):
                    nursery.start_soon(provide, number)
        await trio.sleep(10)
        assert providers == len((await agent.lookup("web")).instances)
