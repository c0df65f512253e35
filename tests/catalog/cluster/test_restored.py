"""A restored registry does not replace a running original. All agents use a secret and tokens."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
import trio

import catalog
from catalog import AccessConfig, AgentFailed, StartError, Unavailable
from catalog.operator import AgentStatus, Membership, Operator, Wan
from quorumkit._tls.secret import new_secret
from tests.catalog.test_quorum_command import DENY, QUICK, ROOT, succeeds

pytestmark = pytest.mark.long

SECRET = new_secret()
SHARED: dict[str, Any] = {"secret": SECRET, "acl": AccessConfig(**DENY), "raft": QUICK}
ANY_PORT = "127.0.0.1:0"
STILL_RUNNING = "the original cluster is still running.*directory aside"


class Production:
    """A server and a client agent. The key is "old" in the backup, and "new" in the cluster."""

    def __init__(self, agents):
        self.agents = agents

    async def start(self, **settings):
        self.server = await self.agents.start_server("s1", bootstrap_expect=1, **SHARED, **settings)
        await self.server.with_token(ROOT).put("key", b"old")
        await self.server.with_token(ROOT).backup(self.agents.directory / "backup")
        await self.server.with_token(ROOT).put("key", b"new")
        self.client = await start_client(self.agents, "c1", self.server)
        return self

    async def restore(self, name="spare", cluster="default"):
        """Restore the backup, and return a function that opens the copy."""
        backup, place = self.agents.directory / "backup", self.agents.directory / "copy"
        assert await succeeds(
            "backup", "restore", backup, place, f"--name={name}", f"--cluster={cluster}"
        )
        usual = SHARED | {"server": True, "data_dir": place, "cluster": cluster}
        return lambda **settings: self.agents.open(name, **usual, **settings)

    async def check_unharmed(self):
        """A new program at the client agent finds the current data, even after a restart."""
        address = self.server.address
        await self.agents.crash("s1")
        await self.agents.start_server("s1", bind=address, join=[self.client.address], **SHARED)
        async with catalog.connect(self.client.address, secret=SECRET) as program:
            assert b"new" == await read(program)
            await program.with_token(ROOT).put("other", b"")


async def start_client(agents, name, server):
    return await agents.start(name, join=[server.address], secret=SECRET)


async def read(registry):
    return (await registry.with_token(ROOT).get("key")).value


async def join(caller, called):
    await caller.with_token(ROOT).call(Membership.join_gossip, (called.address,))


async def is_superseded(server):
    return "was recovered" in await server.call(AgentStatus.ready)


async def expect_refusal(copy):
    with pytest.raises(StartError, match=STILL_RUNNING):
        async with copy:
            pass


async def test_a_copy_with_the_settings_of_production_is_refused(agents, eventually):
    """So is its next start. It leaves no failed member behind."""
    production = await Production(agents).start()
    open_copy = await production.restore()
    await expect_refusal(open_copy(join=[production.client.address]))

    async def has_left() -> bool:
        members = await production.server.with_token(ROOT).members()
        return ["left"] == [one.health.value for one in members if one.name == "spare"]

    await eventually(has_left)
    await expect_refusal(open_copy(join=[production.server.address]))
    await production.check_unharmed()


@pytest.mark.parametrize("name", ["spare", "s1"])
async def test_a_lone_copy_stops_when_production_joins_it(agents, name):
    """It has served the backup and restarted before, perhaps under the name of the only server."""
    production = await Production(agents).start()
    open_copy = await production.restore(name)
    async with open_copy() as copy:
        assert b"old" == await read(copy)
    with pytest.raises(AgentFailed, match=STILL_RUNNING):  # noqa: PT012 - the block is cancelled
        async with open_copy() as copy:
            assert b"old" == await read(copy)
            await join(production.client, copy)
            await trio.sleep(20)
    await production.check_unharmed()


@pytest.mark.parametrize("name", ["spare", "s1"])
async def test_a_copy_does_not_answer_another_datacenter(agents, eventually, name):
    """Its `join` was removed, but not its `retry_join_wan`."""
    far = await agents.start_server(
        "far", datacenter="dc2", bootstrap_expect=1, bind_wan=ANY_PORT, **SHARED
    )
    wan = {"bind_wan": ANY_PORT, "retry_join_wan": [far.address_wan]}
    production = await Production(agents).start(**wan)

    async def reads_current_value() -> bool:
        with suppress(Unavailable):
            async with catalog.connect(far.address, secret=SECRET) as program:
                assert b"new" == await read(program.at("dc1"))
                return True
        return False

    await eventually(reads_current_value)
    open_copy = await production.restore(name)
    await expect_refusal(open_copy(**wan))
    for _ in range(4):
        assert await reads_current_value()


async def test_a_copy_without_seeds_at_a_former_address_is_refused(agents):
    """The first server has lost its disk, and has never needed `join`. The others call it."""
    servers = await agents.start_three()
    backup, place = agents.directory / "backup", agents.directory / "copy"
    await servers["s1"].backup(backup)
    await agents.crash("s1")
    assert await succeeds("backup", "restore", backup, place, "--name=s1", "--cluster=default")
    await expect_refusal(agents.open("s1", server=True, data_dir=place, bind=servers["s1"].address))
    assert 3 == len((await servers["s2"].call(Operator.peers)).peers)


async def test_a_refused_copy_replaces_the_original_once_that_has_stopped(agents, eventually):
    """The client agent follows, and the old server does not serve its data again."""
    production = await Production(agents).start()
    open_copy, seeds = await production.restore(), [production.client.address]
    await expect_refusal(open_copy(join=seeds))
    await agents.crash("s1")
    async with open_copy(join=seeds):
        assert b"old" == await read(production.client)
        old = await agents.start_server("s1", join=seeds, **SHARED)
        await eventually(lambda: is_superseded(old))


async def test_a_refusal_ends_once_the_restored_server_has_started(agents, eventually):
    """It is still alone, and has taken a write, when the old server returns."""
    production = await Production(agents).start()
    open_recovered = await production.restore()
    await expect_refusal(open_recovered(join=[production.server.address]))
    await agents.crash("s1")
    await agents.crash("c1")
    async with open_recovered() as recovered:
        await recovered.with_token(ROOT).put("key", b"newest")
        old = await agents.start_server("s1", join=[recovered.address], **SHARED)
        await eventually(lambda: is_superseded(old))
        assert b"newest" == await read(recovered)


async def test_the_advice_undoes_a_takeover_by_a_copy_that_could_not_ask(agents, eventually):
    """One server was recovered by mistake, and its first start had the wrong secret."""
    servers = await agents.start_three(**SHARED)
    await servers["s3"].with_token(ROOT).put("key", b"old")
    assert b"old" == await read(servers["s3"])
    addresses = {name: server.address for name, server in servers.items()}
    await agents.crash("s3")
    await servers["s1"].with_token(ROOT).put("key", b"new")
    assert await succeeds("recover", agents.directory / "s3", "--members=s3", "--yes")
    copy = await agents.start_server(
        "s3", bind=addresses["s3"], **SHARED | {"secret": new_secret()}
    )
    assert b"old" == await read(copy)
    await agents.crash("s3")
    await agents.start_server("s3", bind=addresses["s3"], **SHARED)
    await eventually(lambda: is_superseded(servers["s1"]))
    assert "move each members.json aside" in await servers["s1"].call(AgentStatus.ready)

    for name in servers:
        await agents.crash(name)
        (agents.directory / name / "members.json").rename(agents.directory / f"{name}.json")
    (agents.directory / "s3").rename(agents.directory / "mistake")
    for name, address in addresses.items():
        server = await agents.start_server(name, bind=address, join=[addresses["s1"]], **SHARED)
    assert b"new" == await read(await start_client(agents, "c1", server))


async def test_a_refused_copy_does_not_take_over_while_a_server_restarts(agents, eventually):
    """Its supervisor keeps starting it, and the original needs both of its other servers."""
    servers = await agents.start_three(raft=QUICK)
    backup, place = agents.directory / "backup", agents.directory / "copy"
    await servers["s1"].backup(backup)
    await agents.crash("s3")
    assert await succeeds("backup", "restore", backup, place, "--name=spare", "--cluster=default")
    await servers["s1"].put("key", b"new")
    usual = {"join": [servers["s1"].address], "raft": QUICK}
    await expect_refusal(agents.open("spare", server=True, data_dir=place, **usual))
    await agents.crash("s2")

    async def is_leaderless() -> bool:
        return (await servers["s1"].call(AgentStatus.info)).leader is None

    await eventually(is_leaderless)
    await expect_refusal(agents.open("spare", server=True, data_dir=place, **usual))
    await agents.start_server("s2", bind=servers["s2"].address, **usual)
    assert b"new" == (await servers["s1"].get("key")).value


async def test_a_copy_with_its_own_pool_is_not_joined_to_production(agents):
    """Neither by a command on either side, nor by a restart with another `join`."""
    production = await Production(agents).start()
    open_copy = await production.restore()
    async with open_copy() as copy:
        client = await start_client(agents, "c2", copy)
        assert b"old" == await read(client)
        for pair in (copy, production.server), (client, production.client):
            for caller, called in pair, reversed(pair):
                with pytest.raises(Unavailable, match=STILL_RUNNING):
                    await join(caller, called)
    for seed in production.server, production.client:
        await expect_refusal(open_copy(join=[client.address, seed.address]))
    await production.check_unharmed()


async def test_a_recovered_server_restarts_after_the_old_one_has_returned(agents):
    """Its `join` has always named the old server, which has elected itself meanwhile."""
    production = await Production(agents).start()
    open_recovered, address = await production.restore(), production.server.address
    await agents.crash("s1")
    await agents.crash("c1")
    async with open_recovered(join=[address]) as recovered:
        await (await start_client(agents, "c2", recovered)).with_token(ROOT).put("key", b"newest")
        await agents.crash("c2")
    assert b"new" == await read(await agents.start_server("s1", bind=address, **SHARED))
    async with open_recovered(join=[address]) as recovered:
        assert b"newest" == await read(recovered)


async def test_a_copy_with_its_own_pool_answers_no_other_datacenter(agents, eventually, caplog):
    """It joins the WAN pool late, and again after a restart. It answers once it is the only one."""
    far = await agents.start_server(
        "far", datacenter="dc2", bootstrap_expect=1, bind_wan=ANY_PORT, **SHARED
    )
    production = await Production(agents).start(bind_wan=ANY_PORT, retry_join_wan=[far.address_wan])

    async def read_from_afar():
        async with catalog.connect(far.address, secret=SECRET) as program:
            return await read(program.at("dc1"))

    async def check_refused():
        async def is_refused() -> bool:
            assert b"new" == await read_from_afar()
            return "the original cluster is still running" in caplog.text

        await eventually(is_refused)
        assert {b"new"} == {await read_from_afar() for _ in range(4)}
        caplog.clear()

    open_copy = await production.restore()
    async with open_copy(bind_wan=ANY_PORT) as copy:
        assert b"old" == await read(await start_client(agents, "c2", copy))
        await copy.with_token(ROOT).call(Wan.join, (far.address_wan,))
        await check_refused()
    async with open_copy(bind_wan=copy.address_wan):
        await check_refused()
    await agents.crash("s1")
    async with open_copy(bind_wan=copy.address_wan):
        assert b"old" == await read_from_afar()


async def test_a_copy_with_its_own_pool_stops_no_server_that_has_a_leader(agents, eventually):
    """Gossip merges the pools without asking, as when a firewall opens. Health reports it."""
    production = await Production(agents).start()
    open_copy, operator = await production.restore(), production.server.with_token(ROOT)
    async with open_copy() as copy:
        assert b"old" == await read(await start_client(agents, "c2", copy))
        await copy.node.gossip.join([production.server.address])

        async def is_reported() -> bool:
            return bool((await operator.call(Operator.health)).conflicting)

        await eventually(is_reported)
        assert (b"new", b"old") == (await read(production.server), await read(copy))


async def test_a_drill_under_another_cluster_name_runs_beside_production(agents):
    """It has kept production's `join`, and both sides take writes."""
    production = await Production(agents).start()
    open_copy = await production.restore("drill", cluster="drill")
    async with open_copy(join=[production.server.address]) as drill:
        await production.client.with_token(ROOT).put("order", b"paid")
        assert b"old" == await read(drill)
        await drill.with_token(ROOT).put("key", b"drill")
        assert await drill.with_token(ROOT).get("order") is None
    await production.check_unharmed()
