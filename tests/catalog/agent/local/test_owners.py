"""Several processes register one service, as the workers of a web server do."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio

import catalog
from catalog import Service, Status, TtlCheck
from catalog._agent.local import owners
from catalog._agent.local.registrar import RESUME_SECONDS, Registrar
from catalog._client.registered import HOLD_PAUSE_SECONDS
from quorumkit._simulation.scheduling import without_threads

OLD, NEW = Service("web", port=1), Service("web", port=2)


@pytest.fixture
async def agent(agents):
    """An agent that needs no other one."""
    return await agents.start("a", serverless=True)


async def ports(agent) -> list[int]:
    """Return the ports of the instances of `web`."""
    return [instance.service.port for instance in (await agent.lookup("web")).instances]


def has(agent, *wanted: int):
    """Return a test for `eventually`."""

    async def test() -> bool:
        return list(wanted) == await ports(agent)

    return test


async def own_until_killed(address: str, service: Service, owner: str, *, task_status) -> None:
    """Register a service; the end of this task closes the connection without a deregistration."""
    with trio.CancelScope() as scope:
        async with catalog.connect(address) as client, trio.open_nursery() as nursery:
            nursery.start_soon(client.call, Registrar.hold, service.id, owner)
            await client.call(Registrar.register, service, owner=owner)
            await client.info()
            task_status.started(scope)


@pytest.mark.parametrize(("first", "left"), [(0, NEW), (1, OLD)], ids=["older", "newer"])
async def test_a_service_stays_until_its_last_owner_ends(agent, first, left):
    """It has the definition of the owner that is left."""
    async with (
        catalog.connect(agent.address) as client,
        AsyncExitStack() as older,
        AsyncExitStack() as newer,
    ):
        await older.enter_async_context(client.registered(OLD))
        await newer.enter_async_context(client.registered(NEW))
        assert [NEW.port] == await ports(agent)
        await (older, newer)[first].aclose()
        assert [left.port] == await ports(agent)
    assert [] == await ports(agent)


async def test_an_owner_that_is_cancelled_while_it_registers_leaves_nothing(agent):
    """A busy agent reads its registration and its deregistration together, and may swap them."""

    async def provide(client, name):
        async with client.registered(Service(name)):
            await trio.sleep_forever()

    async def cancel_after(steps, client, name):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(provide, client, name)
            for _ in range(steps):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()

    async with catalog.connect(agent.address) as client:
        await client.info()
        for _ in range(10):
            async with trio.open_nursery() as workers:
                for number in range(40):
                    workers.start_soon(cancel_after, number % 10, client, f"web{number}")
            await client.info()
            assert () == await client.call(Registrar.services)


async def test_a_killed_owner_is_replaced_and_leaves_no_state(agent, eventually, nursery):
    """The other owner gets its definition back, and its end removes the service."""
    async with agent.registered(OLD):
        process = await nursery.start(own_until_killed, agent.address, NEW, "9")
        assert [NEW.port] == await ports(agent)
        process.cancel()
        await eventually(has(agent, OLD.port))
    assert [] == await ports(agent)


async def test_an_owner_that_returns_replaces_a_later_one_that_was_killed(agent, autojump_clock):
    """Both have lost their connections, and only the older one still runs."""
    await trio.sleep(owners.REREGISTER_SECONDS)
    await agent.call(Registrar.register, NEW, owner="2")
    with trio.move_on_after(1):
        await agent.call(Registrar.hold, "web", "2")
    await agent.call(Registrar.register, OLD, owner="1")
    assert [OLD.port] == await ports(agent)


@pytest.mark.parametrize(("returning", "left"), [("1", OLD), ("12", NEW)])
async def test_after_a_restart_the_latest_owner_has_some_time_to_return(
    tmp_path, autojump_clock, returning, left
):
    """If it was killed while the agent was down, the service gets the definition of the other."""
    config = catalog.AgentConfig("a", bind="127.0.0.1:0", serverless=True, data_dir=tmp_path)
    services = {"1": OLD, "2": NEW}
    with without_threads():
        async with catalog.open_catalog(config) as agent:
            for owner, service in services.items():
                await agent.call(Registrar.register, service, owner=owner)
        async with catalog.open_catalog(config) as agent:
            for owner in returning:
                await agent.call(Registrar.register, services[owner], owner=owner)
                assert [NEW.port] == await ports(agent)
            await trio.sleep(owners.REREGISTER_SECONDS + 1)
            assert [left.port] == await ports(agent)


@pytest.mark.parametrize(("returning", "left"), [("1", [OLD.port]), ("", [])])
async def test_an_owner_that_ends_just_after_a_restart_leaves_the_service_to_the_others(
    tmp_path, autojump_clock, returning, left
):
    """They have not found the agent again yet. Without others it is removed."""
    config = catalog.AgentConfig("a", bind="127.0.0.1:0", serverless=True, data_dir=tmp_path)
    with without_threads():
        async with catalog.open_catalog(config) as agent:
            await agent.call(Registrar.register, OLD, owner="1")
            await agent.call(Registrar.register, NEW, owner="2")
        async with catalog.open_catalog(config) as agent:
            async with trio.open_nursery() as ending:
                ending.start_soon(partial(agent.call, Registrar.deregister, "web", owner="2"))
                await trio.sleep(HOLD_PAUSE_SECONDS[1])
                assert [NEW.port] == await ports(agent)
                for owner in returning:
                    await agent.call(Registrar.register, OLD, owner=owner)
            assert left == await ports(agent)


async def test_a_registration_without_an_owner_ends_with_the_last_owner(agent):
    """A tool has changed the definition, and the provider then stops."""
    async with agent.registered(OLD):
        await agent.call(Registrar.register, NEW)
        assert [NEW.port] == await ports(agent)
    assert [] == await ports(agent)


async def test_an_owner_that_registers_again_does_not_end_the_draining(agent):
    """It does so by itself after a lost connection."""
    await agent.call(Registrar.register, OLD, owner="1")
    await agent.drain("web")
    await agent.call(Registrar.register, OLD, owner="1")
    assert [] == await ports(agent)


async def test_a_service_is_critical_when_its_last_owner_has_died(agent, eventually, nursery):
    """It needs no check for that. The next registration brings it back."""
    first, last = [
        await nursery.start(own_until_killed, agent.address, OLD, owner) for owner in "12"
    ]
    first.cancel()
    await trio.sleep(2 * owners.DISCONNECT_SECONDS)
    assert [OLD.port] == await ports(agent)

    last.cancel()
    await eventually(has(agent))
    (found,) = (await agent.lookup("web", healthy=False)).instances
    assert ["the process that registered it has ended"] == [check.output for check in found.checks]
    async with agent.registered(OLD):
        assert [OLD.port] == await ports(agent)


@pytest.mark.parametrize(
    ("other", "owner", "left"),
    [
        (Service("shop", port=1), "2-there", []),
        (Service("shop", address="127.0.0.1", port=1), "2-there", []),
        (Service("shop", address="127.0.0.2", port=1), "2-there", [1]),
        (Service("shop", port=1), "2-here", [1]),
        (Service("shop", port=1), "", [1]),
    ],
    ids=["port", "address of the node", "other address", "same process", "no owner"],
)
async def test_a_service_is_critical_when_another_takes_its_address(agent, other, owner, left):
    """A process or a configuration file may give one port several names."""
    await agent.call(Registrar.register, OLD, owner="1-here")
    await agent.call(Registrar.register, other, owner=owner)
    await trio.sleep(0.01)
    assert left == await ports(agent)


async def test_a_service_that_returns_to_its_address_displaces_the_one_that_had_taken_it(agent):
    """The agent still has its old definition, with the same port."""
    shop = Service("shop", port=1)
    for service, owner in [(shop, "1-first"), (OLD, "2-second"), (shop, "3-third")]:
        await agent.call(Registrar.register, service, owner=owner)
    await trio.sleep(0.01)
    assert [] == await ports(agent)
    assert (await agent.lookup("shop")).instances


@pytest.mark.parametrize("owner", ["1-here", ""])
async def test_a_displaced_service_returns_with_a_heartbeat(agent, owner):
    """Two running applications share a port if a proxy stands before them."""
    web = Service("web", port=1, checks=[TtlCheck(60, status=Status.PASSING)])
    await agent.call(Registrar.register, web, owner=owner)
    await agent.call(Registrar.register, Service("shop", port=1), owner="2-there")
    await agent.heartbeat("web")
    await trio.sleep(1)
    assert [1] == await ports(agent)
    assert (await agent.lookup("shop")).instances


async def test_a_token_displaces_no_service_of_another_token(agent):
    """It may have no permission for that service."""
    await agent.with_token("web").call(Registrar.register, OLD, owner="1-here")
    await agent.with_token("shop").call(
        Registrar.register, Service("shop", port=1), owner="2-there"
    )
    await trio.sleep(0.01)
    assert [OLD.port] == await ports(agent)


@pytest.mark.parametrize("order", [Registrar.drain, Registrar.maintain])
async def test_only_the_operator_ends_draining_and_maintenance(tmp_path, autojump_clock, order):
    """They outlast new workers, a time without workers, and a restart of the agent meanwhile."""
    config = catalog.AgentConfig("a", bind="127.0.0.1:0", serverless=True, data_dir=tmp_path)
    with without_threads():
        async with catalog.open_catalog(config) as agent, agent.registered(OLD):
            await agent.call(order, "web")
            async with agent.registered(NEW):
                assert [] == await ports(agent)
            assert [] == await ports(agent)
        async with catalog.open_catalog(config) as agent:
            await trio.sleep(2 * RESUME_SECONDS)
            async with agent.registered(OLD):
                async with agent.registered(NEW):
                    assert [] == await ports(agent)
                    switch = "terminating" if order is Registrar.drain else "enable"
                    await agent.call(order, "web", **{switch: False})
                assert [OLD.port] == await ports(agent)


@pytest.mark.parametrize("order", [Registrar.drain, Registrar.maintain])
async def test_a_deregistration_by_the_operator_forgets_draining_and_maintenance(agent, order):
    """A registration alone does not."""
    await agent.register(OLD)
    await agent.call(order, "web")
    await agent.register(NEW)
    assert [] == await ports(agent)
    await agent.deregister("web")
    await agent.register(NEW)
    assert [NEW.port] == await ports(agent)


@pytest.mark.parametrize("order", [Registrar.drain, Registrar.maintain])
async def test_a_service_stays_unhealthy_if_its_owner_outlives_a_deregistration(agent, order):
    """The operator drains and deregisters it, and it registers again before it is stopped."""
    await agent.call(Registrar.register, OLD, owner="1")
    await agent.call(order, "web")
    await agent.deregister("web")
    await agent.call(Registrar.register, OLD, owner="2")
    assert [] == await ports(agent)


async def test_a_service_of_the_agents_own_process_has_time_to_return(agents):
    """Its removal after a restart would end the sessions that depend on its checks."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    await server.register(OLD)
    await agents.crash("s1")
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    await server.register(Service("other"))  # this waits for the first comparison
    assert [OLD.port] == await ports(server)
