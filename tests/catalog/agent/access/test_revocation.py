"""Permissions hold for as long as a call lasts."""

from __future__ import annotations

import json
from functools import partial

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, ChangeKind, Denied, Node, Service
from catalog._agent.lookups import Lookups
from catalog._calls.read_options import CURRENT, ReadOptions
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog._registry.keys.part import Keys
from catalog.parts import RegisterNode, RegisterService, Services
from catalog.testing import open_cluster

ALL = {
    f"{resource}_prefix": {"": {"policy": "write"}}
    for resource in ("agent", "event", "key", "node", "service", "session")
}
POLICY = Policy("00000000-0000-4000-8000-000000000011", "all", json.dumps(ALL))
TOKEN = Token("00000000-0000-4000-8000-000000000012", "user", policies=[POLICY.id])
REVOCATIONS = pytest.mark.parametrize(
    "revocation",
    [(Tokens.delete_token, TOKEN.accessor), (Tokens.delete_policy, POLICY.id)],
    ids=["token", "policy"],
)


@pytest.fixture
async def root(autojump_clock):
    """The catalog of a server, with the management token."""
    acl = AccessConfig(
        enabled=True, default_policy="deny", initial_management="root", gossip_services=["web"]
    )
    async with open_cluster(servers=1, clients=0, configure=partial(evolve, acl=acl)) as cluster:
        await trio.sleep(2)
        root = cluster.nodes["s1"].with_token("root")
        await root.do(Tokens.set_policy, POLICY)
        await root.do(Tokens.set_token, TOKEN)
        yield root


@pytest.mark.long
@REVOCATIONS
async def test_no_blocking_query_returns_a_change_after_a_revocation(
    autojump_clock, root, revocation
):
    """Each one fails, or its result is empty."""
    user, results = root.with_token(TOKEN.secret), []
    await root.register(Service("web", replication="gossip"))

    async def wait(read) -> None:
        index = (await read(CURRENT)).index
        try:
            results.append(await read(ReadOptions(after=index, wait=20.0)))
        except Denied as error:
            results.append(error)

    async def lock() -> None:
        with pytest.raises(Denied):
            async with user.lock("lock"):
                pass

    async with trio.open_nursery() as nursery, root.lock("lock"):
        nursery.start_soon(wait, lambda options: user.query(options, Keys.get, "key"))
        for name in ("web", "db"):
            nursery.start_soon(wait, partial(user.call, Lookups.lookup, name))
        nursery.start_soon(lock)
        await trio.sleep(1)
        await root.do(*revocation)
        await root.put("key", b"s3cret")
        await root.register(Service("web", tags=["s3cret"], replication="gossip"))
        await root.register(Service("db", tags=["s3cret"]))

    assert 3 == len(results)
    assert "s3cret" not in repr(results)


@pytest.mark.long
@REVOCATIONS
@pytest.mark.parametrize("service", [Service("db"), Service("web", replication="gossip")])
async def test_an_idle_subscription_learns_of_a_revocation(
    autojump_clock, root, revocation, service
):
    """It does not go on to claim that its copy is current."""
    await root.register(service)
    async with root.with_token(TOKEN.secret).subscribe(service.name) as changes:
        await anext(changes)
        await trio.sleep(1)
        await root.do(*revocation)
        with trio.fail_after(10), pytest.raises(Denied):
            await anext(changes)


async def test_with_token_replaces_the_previous_token(autojump_clock, root):
    """A catalog that is narrowed to a weak token does not keep the strong one."""
    with pytest.raises(Denied):
        await root.with_token("unknown").put("key", b"")


@pytest.mark.long
async def test_a_cached_lookup_follows_the_permissions(autojump_clock, root):
    """The service does not change meanwhile."""
    user, seen = root.with_token(TOKEN.secret), []
    await root.register(Service("db"))
    for rules in (ALL, ALL | {"node": {"s1": {"policy": "deny"}}}):
        await root.do(Tokens.set_policy, Policy(POLICY.id, POLICY.name, json.dumps(rules)))
        await trio.sleep(6)
        found = await user.call(Lookups.lookup, "db", ReadOptions(max_age=60.0))
        seen.append(len(found.value.instances))

    assert [1, 0] == seen


async def test_a_subscription_loses_and_gains_rows_with_its_permissions(autojump_clock, root):
    """The rows do not change meanwhile."""
    keys, seen = root.with_token(TOKEN.secret).watch(Keys.names), []
    for key in "ab":
        await root.put(key, b"")
    await anext(keys)
    for rules in (ALL | {"key": {"b": {"policy": "deny"}}}, ALL):
        await root.do(Tokens.set_policy, Policy(POLICY.id, POLICY.name, json.dumps(rules)))
        with trio.fail_after(6):
            seen.append((await anext(keys)).value)

    assert [("a",), ("a", "b")] == seen


async def test_a_cache_entry_serves_only_its_own_token(autojump_clock, root):
    """An equal query with a management token has filled the cache before."""
    await root.put("a", b"")
    cached = ReadOptions(max_age=60.0)

    assert ("a",) == (await root.query(cached, Keys.names)).value
    assert () == (await root.with_token("").query(cached, Keys.names)).value


async def test_a_subscription_drops_its_last_visible_instance(autojump_clock, root):
    """The instances that are left are hidden, so the subscription waits for a visible one."""
    rules = ALL | {"node": {"hidden": {"policy": "deny"}}}
    await root.do(Tokens.set_policy, Policy(POLICY.id, POLICY.name, json.dumps(rules)))
    for node in ("hidden", "shown"):
        await root.transact([RegisterNode(Node(node, "")), RegisterService(node, Service("db"))])

    async with root.with_token(TOKEN.secret).subscribe("db") as db:
        assert [instance.node.name for instance in (await anext(db)).instances] == ["shown"]
        await root.do(Services.deregister_node, "shown")

        assert (await anext(db)).kind is ChangeKind.REMOVED
        await trio.sleep(1)
        assert db.connected
        assert db.view.instances == ()
