"""Permissions hold for as long as a request lasts."""

from __future__ import annotations

import json
from random import Random

import pytest
import trio
from attrs import evolve

from catalog import STANDARD, AccessConfig, PermissionDenied, Service
from catalog.api import ScopedCatalog
from catalog.features.acl.requests import ChangeAccess
from catalog.features.acl.tables import DeletePolicy, DeleteToken, SetPolicy, SetToken
from catalog.registry.access.values import Policy, Token
from catalog.features.kv.queries import Get
from catalog.features.kv.table import KEY_TABLE
from catalog.features.services.queries import Lookup
from catalog.store.changes import ChangeKind
from catalog.store.topics import PREFIX
from catalog.testing import open_cluster
from catalog.watch.feed import Feed
from catalog.watch.multiplexer import Direct, Multiplexer
from catalog.watch.subscriptions import TableSubscription

ALL = {
    f"{resource}_prefix": {"": {"policy": "write"}}
    for resource in ("agent", "event", "key", "node", "service", "session")
}
POLICY = Policy("00000000-0000-4000-8000-000000000011", "all", json.dumps(ALL))
TOKEN = Token("00000000-0000-4000-8000-000000000012", "user", policies=[POLICY.id])
REVOCATIONS = pytest.mark.parametrize(
    "revocation", [DeleteToken(TOKEN.accessor), DeletePolicy(POLICY.id)], ids=["token", "policy"]
)


@pytest.fixture
async def root(autojump_clock, added_features):
    """The catalog of a server, with the management token."""
    acl = AccessConfig(
        enabled=True, default_policy="deny", initial_management="root", gossip_services=["web"]
    )
    async with open_cluster(
        *STANDARD, *added_features, servers=1, clients=0, configure=lambda one: evolve(one, acl=acl)
    ) as cluster:
        await trio.sleep(2)
        root = ScopedCatalog(cluster.nodes["s1"].with_token("root"))
        await change(root, SetPolicy(POLICY))
        await change(root, SetToken(TOKEN))
        yield root


async def change(root, command) -> None:
    """Change a token or a policy."""
    assert (await root.ask(ChangeAccess(command))).ok


@REVOCATIONS
async def test_no_wait_returns_a_change_after_a_revocation(autojump_clock, root, revocation):
    """Each one fails, or its result is empty."""
    user, results = root.with_token(TOKEN.secret), []
    await root.register(Service("web", replication="gossip"))

    async def wait(request) -> None:
        index = (await user.ask(request)).index
        try:
            results.append(await user.ask(evolve(request, after=index, wait=20.0)))
        except PermissionDenied as error:
            results.append(error)

    async def lock() -> None:
        with pytest.raises(PermissionDenied):
            async with user.lock("lock"):
                pass

    async with trio.open_nursery() as nursery, root.lock("lock"):
        for request in (Get("key"), Lookup("web"), Lookup("db")):
            nursery.start_soon(wait, request)
        nursery.start_soon(lock)
        await trio.sleep(1)
        await change(root, revocation)
        await root.put("key", b"s3cret")
        await root.register(Service("web", tags=["s3cret"], replication="gossip"))
        await root.register(Service("db", tags=["s3cret"]))

    assert 3 == len(results)
    assert "s3cret" not in repr(results)


@REVOCATIONS
async def test_an_idle_subscription_learns_of_a_revocation(autojump_clock, root, revocation):
    """It does not go on to claim that its copy is current."""
    await root.register(Service("db"))
    async with root.with_token(TOKEN.secret).subscribe("db") as db:
        await anext(db)
        await change(root, revocation)
        with trio.fail_after(10), pytest.raises(PermissionDenied):
            await anext(db)


async def test_the_later_of_two_tokens_counts(autojump_clock, root):
    """A catalog that is narrowed to a weak token does not keep the strong one."""
    with pytest.raises(PermissionDenied):
        await root.with_token("unknown").put("key", b"")


async def test_a_cached_lookup_follows_the_permissions(autojump_clock, root):
    """The service does not change meanwhile."""
    user, seen = root.with_token(TOKEN.secret), []
    await root.register(Service("db"))
    for rules in (ALL, ALL | {"node": {"s1": {"policy": "deny"}}}):
        await change(root, SetPolicy(Policy(POLICY.id, POLICY.name, json.dumps(rules))))
        await trio.sleep(6)
        seen.append(len((await user.ask(Lookup("db", max_age=60.0))).value.instances))

    assert [1, 0] == seen


@pytest.mark.parametrize("shared", [False, True], ids=["direct", "multiplexed"])
async def test_a_subscription_loses_and_gains_rows_with_its_permissions(
    autojump_clock, root, shared, monkeypatch, nursery
):
    """The rows do not change meanwhile. This table hides single rows, as a custom one may."""
    monkeypatch.setattr(Feed, "needs", lambda _: ())
    ask, seen = root.with_token(TOKEN.secret).ask, []
    transport = Multiplexer(ask, nursery) if shared else Direct(ask)
    keys = TableSubscription(KEY_TABLE, PREFIX, "", transport, random=Random(1))
    for key in "ab":
        await root.put(key, b"")
    nursery.start_soon(keys.run)
    await anext(keys)
    for rules in (ALL | {"key": {"b": {"policy": "deny"}}}, ALL):
        await change(root, SetPolicy(Policy(POLICY.id, POLICY.name, json.dumps(rules))))
        with trio.fail_after(6):
            one = await anext(keys)
        seen.append((one.kind, one.row.key))

    assert [(ChangeKind.REMOVED, "b"), (ChangeKind.ADDED, "b")] == seen
