"""Access control covers services with gossip replication, although no server sees them."""

from __future__ import annotations

import json

import pytest
from attrs import evolve

from catalog import Denied, Service, connect
from catalog._agent.lookups import Lookups
from catalog._cluster.config.access import AccessConfig
from catalog.errors import TokenNotFound

ROOT = "root"
WEB = Service("web", replication="gossip")
NODES = {"node_prefix": {"": {"policy": "read"}}}


@pytest.fixture
def acl() -> AccessConfig:
    """Only names that begin with `web` may use gossip."""
    return AccessConfig(
        enabled=True, default_policy="deny", initial_management=ROOT, gossip_services=["web*"]
    )


@pytest.mark.long
async def test_tokens_decide_who_registers_and_who_reads(agent, agents, acl, make_token):
    """A client agent checks the tokens itself."""
    client = await agents.start("c", join=[agent.address], acl=acl)
    writer, reader, unauthorized = [
        client.with_token(await make_token(agent, NODES | {"service": {"web": {"policy": access}}}))
        for access in ("write", "read", "deny")
    ]
    with pytest.raises(Denied):
        await reader.register(WEB)
    await writer.register(WEB)

    for read in (
        (Lookups.lookup, "web"),
        (Lookups.services,),
        (Lookups.nodes,),
        (Lookups.gossip_services,),
    ):
        for caller in (reader, unauthorized, client):
            value = getattr(found := await caller.call(*read), "value", found)
            assert ("'web'" in repr(getattr(value, "instances", value))) == (caller is reader)
    with pytest.raises(TokenNotFound):
        await client.with_token("unknown").call(Lookups.lookup, "web", replication="gossip")


async def test_only_the_configured_names_are_accepted_from_gossip(agent, agents, eventually):
    """An agent with a more generous list cannot add instances to any other service."""
    root, database = agent.with_token(ROOT), Service("db", replication="gossip")
    with pytest.raises(ValueError, match="gossip_services"):
        await root.register(database)
    generous = AccessConfig(gossip_services=["*"])
    other = (await agents.start("c", join=[agent.address], acl=generous)).with_token(ROOT)
    await other.register(database)
    await other.register(WEB)

    async def has_arrived():
        return bool((await root.lookup("web")).instances)

    await eventually(has_arrived)
    assert () == (await root.lookup("db")).instances


@pytest.mark.long
async def test_the_audit_log_has_the_address_of_a_gossip_read(agent, agents, acl, tmp_path):
    """No server sees that call."""
    path = tmp_path / "audit.log"
    client = await agents.start("c", join=[agent.address], acl=evolve(acl, audit_log=path))
    async with connect(client.address, token=ROOT) as user:
        await user.call(Lookups.lookup, "web", replication="gossip")
    await agents.crash("c")

    lines = map(json.loads, path.read_text().splitlines())
    assert [["127.0.0.1"]] == [
        line["from"] for line in lines if line["request"] == "Lookups.lookup"
    ]
