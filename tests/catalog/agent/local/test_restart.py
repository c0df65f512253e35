"""How an agent starts: after a restart as it was before, or in maintenance mode."""

from __future__ import annotations

import pytest
import trio

import catalog
import rumor
from catalog import Service, Status, TtlCheck
from catalog._agent.local.persistence import REGISTRATIONS


@pytest.mark.long
async def test_a_restart_keeps_services_passing_and_locks_held(agents):
    """The service has just reported, and its TTL is ten minutes."""
    gossip = rumor.Config()  # the usual one, by which a node does not fail within a second
    server = await agents.start_server("s", bootstrap_expect=1, gossip=gossip)
    settings = {
        "join": [server.address],
        "data_dir": agents.directory / "edge",
        "gossip": gossip,
    }
    edge = await agents.start("edge", **settings)
    settings["bind"] = edge.address
    async with catalog.connect(edge.address) as client:
        await client.register(Service("web", checks=[TtlCheck(600.0, id="ttl")]))
        await client.heartbeat("web")
        session = await client.create_session("edge", checks=["ttl"])
        await client.acquire("lock", session)

        await agents.crash("edge")
        await agents.start("edge", **settings)
        await trio.sleep(1.0)  # the agent has compared everything by now
        (instance,) = (await server.lookup("web", healthy=False)).instances
        assert Status.PASSING is instance.status
        assert session == (await server.get("lock")).session


async def test_a_node_may_start_in_maintenance_mode(agents):
    """Its services are not used until an operator ends the maintenance."""
    agent = await agents.start("s", server=True, bootstrap_expect=1, maintenance="new disks")
    await agent.register(Service("web"))
    (instance,) = (await agent.lookup("web", healthy=False)).instances
    assert ["new disks"] == [state.notes for state in instance.node_checks]
    assert not instance.healthy

    await agent.maintain(enable=False)
    assert 1 == len((await agent.lookup("web")).instances)


@pytest.mark.long
async def test_maintenance_enabled_at_startup_survives_a_restart(agents, eventually):
    """It is saved although nothing else changes."""
    settings = {"server": True, "bootstrap_expect": 1, "data_dir": agents.directory / "s"}
    await agents.start("s", maintenance="new disks", **settings)
    await eventually(trio.Path(agents.directory, "s", REGISTRATIONS).exists)
    await agents.crash("s")

    agent = await agents.start("s", **settings)
    await agent.register(Service("web"))

    (instance,) = (await agent.lookup("web", healthy=False)).instances
    assert ["new disks"] == [state.notes for state in instance.node_checks]


@pytest.mark.long
@pytest.mark.parametrize("token", ["", "secret"])
async def test_a_program_registers_its_service_again(agents, eventually, token):
    """The agent has no data directory, but the service stays in the catalog meanwhile."""
    server = await agents.start_server("s", bootstrap_expect=1)
    edge = await agents.start("edge", join=[server.address])

    async def registered() -> bool:
        return bool((await server.lookup("web", healthy=False)).instances)

    async def deregistered() -> bool:
        return not await registered()

    async with catalog.connect(edge.address) as client:
        async with (client.with_token(token) if token else client).registered(Service("web")):
            assert await registered()
            await agents.crash("edge")
            again = await agents.start("edge", join=[server.address], bind=edge.address)
            while not (await again.info())["services"]:
                assert await registered()
        await eventually(deregistered)


@pytest.mark.long
async def test_maintenance_of_a_configured_service_survives_a_restart(agents):
    """The agent's own process registers the service again, but knows nothing of its maintenance."""
    agent = await agents.start_server("s", bootstrap_expect=1)
    await agent.register(Service("web"))
    await agent.maintain("web")
    await agents.crash("s")
    agent = await agents.start_server("s", bootstrap_expect=1)
    await agent.register(Service("web"))

    assert not (await agent.lookup("web")).instances


@pytest.mark.long
async def test_a_token_does_not_make_the_agent_keep_its_own_services(agents):
    """The agent's own process registers them again, with or without `with_token`."""
    agent = await agents.start_server("s", bootstrap_expect=1)
    await agent.with_token("secret").register(Service("web"))

    assert () == agent.node.registrar.local.saved().services
