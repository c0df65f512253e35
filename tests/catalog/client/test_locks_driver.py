"""Tests of locks, draining, cached lookups and restarts in a real cluster."""

from __future__ import annotations

import pytest
import trio

from catalog import NoServers, Refused, Service, SessionLost, connect
from catalog._registry.keys.part import LOCK_DELAYED

TEST_TIMEOUT = 40.0


async def leader_of(servers):
    """Return the name of the leader."""
    with trio.fail_after(TEST_TIMEOUT):
        return await next(iter(servers.values())).wait_leader()


@pytest.mark.long
async def test_a_lock_of_a_killed_agent_is_handed_over_after_its_delay(agents, nursery, eventually):
    """The session ends, the lock-delay holds, the token grows, and the holder fails."""
    servers = await agents.start_three()
    client = await agents.start("c1", join=[servers["s1"].address])
    outcomes, holds = [], trio.Event()

    async def hold() -> None:
        try:
            async with client.lock("job", lock_delay=3.0, ttl=3.0) as held:
                outcomes.append(held.token)
                holds.set()
                await trio.sleep_forever()
        except SessionLost as error:
            outcomes.append(str(error))

    async def has_ended() -> bool:
        return not await servers["s2"].sessions()

    with trio.fail_after(TEST_TIMEOUT):
        nursery.start_soon(hold)
        await holds.wait()
        await agents.crash("c1")
        await eventually(has_ended)
        async with servers["s2"].session() as session:
            with pytest.raises(Refused) as early:
                await servers["s2"].acquire("job", session.id)
            async with session.lock("job") as held:
                second = held.token

    assert LOCK_DELAYED == early.value.code
    assert second.lock_index == outcomes[0].lock_index + 1
    assert "its connection has ended" in outcomes[1]


@pytest.mark.long
async def test_a_lock_outlives_the_leader(agents, nursery):
    """The lock keeps its holder and its token when the leader changes."""
    servers = await agents.start_three()
    lost = await leader_of(servers)
    others = [server for name, server in servers.items() if name != lost]
    with trio.fail_after(TEST_TIMEOUT):
        async with others[0].lock("job") as held:
            await agents.crash(lost)
            with trio.move_on_after(2):
                async with others[1].lock("job"):
                    pytest.fail("it is held")
            await held.write(b"still here")
            assert not held.lost
            assert b"still here" == await others[1].leader("job")
            token = held.token
        async with others[1].lock("job") as held:
            assert held.token.lock_index == token.lock_index + 1


async def test_draining_and_maintenance_are_visible_at_other_agents(agents, eventually):
    """Draining sets a flag, and maintenance adds a critical check."""
    servers = await agents.start_three()
    await servers["s1"].register(Service("web", "a"))
    await servers["s2"].register(Service("web", "b"))

    async def seen() -> list[str]:
        return [instance.service.id for instance in (await servers["s3"].lookup("web")).instances]

    await servers["s1"].drain("a")
    assert ["b"] == await seen()
    found = (await servers["s3"].lookup("web", healthy=False)).instances
    assert [True, False] == [instance.service.terminating for instance in found]
    await servers["s1"].drain("a", terminating=False)
    await servers["s2"].maintain(reason="new disks")
    assert ["a"] == await seen()
    (sick,) = [view for view in await servers["s3"].nodes() if view.node.name == "s2"]
    assert ["new disks"] == [state.notes for state in sick.checks]
    await servers["s2"].maintain(enable=False)
    await servers["s1"].maintain("a", reason="repairs")
    assert ["b"] == await seen()


@pytest.mark.long
async def test_a_client_without_servers_answers_from_its_cache(agents, eventually):
    """Cached lookups succeed and report their age; other requests fail."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    client = await agents.start("c1", join=[server.address], timeout=0.3)
    await server.register(Service("web"))
    async with connect(client.address, timeout=0.3) as user:

        async def is_copied() -> bool:
            try:
                return (await user.lookup("web", max_age=60.0)).cached
            except NoServers:  # the agent's first contact with the new leader may exceed its hold
                return False

        await eventually(is_copied)
        await agents.crash("s1")
        await trio.sleep(0.5)
        with trio.fail_after(TEST_TIMEOUT):
            found = await user.lookup("web", max_age=0.2)
            assert (True, 1) == (found.cached, len(found.instances))
            assert found.age > 0.4
            with pytest.raises(NoServers):
                await user.lookup("web")


@pytest.mark.long
async def test_registrations_survive_their_agent_and_removals_too(agents, eventually, tmp_path):
    """A client agent with a data directory restarts with the same registrations."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    settings = {"join": [server.address], "data_dir": tmp_path / "c1"}
    client = await agents.start("c1", **settings)
    async with connect(client.address) as user:
        await user.register(Service("web"))
        await user.register(Service("gone"))
        await user.deregister("gone")
    await client.register(Service("own"))
    await agents.crash("c1")

    async def is_critical() -> bool:
        return not (await server.lookup("web")).instances

    async def is_back() -> bool:
        return not await is_critical()

    async def has_forgotten() -> bool:
        return not {"own", "gone"} & set(await server.services())

    await eventually(is_critical)
    await agents.start("c1", **settings)
    await eventually(is_back)
    await eventually(has_forgotten)
