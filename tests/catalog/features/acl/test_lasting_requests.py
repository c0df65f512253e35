"""Permissions hold for as long as a request lasts."""

from __future__ import annotations

import json
import logging

import httpx
import pytest
import trio
from attrs import evolve

from catalog import STANDARD, AccessConfig, PermissionDenied, Service
from catalog.api import ScopedCatalog
from catalog.features.acl.requests import ChangeAccess
from catalog.features.acl.tables import DeletePolicy, DeleteToken, SetPolicy, SetToken
from catalog.features.acl.values import Policy, Token
from catalog.features.events.requests import Events
from catalog.features.kv.queries import Get
from catalog.features.services.queries import Lookup
from catalog.interfaces.http.app import build_app
from catalog.interfaces.http.endpoint import Site
from catalog.testing import open_cluster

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
async def root(autojump_clock):
    """The catalog of a server, with the management token."""
    acl = AccessConfig(
        enabled=True, default_policy="deny", initial_management="root", gossip_services=["web"]
    )
    async with open_cluster(
        *STANDARD, servers=1, clients=0, configure=lambda one: evolve(one, acl=acl)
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
async def test_no_wait_returns_a_change_after_a_revocation(root, revocation):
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
        for request in (Get("key"), Events(), Lookup("web"), Lookup("db")):
            nursery.start_soon(wait, request)
        nursery.start_soon(lock)
        await trio.sleep(1)
        await change(root, revocation)
        await root.put("key", b"s3cret")
        await root.fire_event("s3cret")
        await root.register(Service("web", tags=["s3cret"], replication="gossip"))
        await root.register(Service("db", tags=["s3cret"]))

    assert 4 == len(results)
    assert "s3cret" not in repr(results)


@REVOCATIONS
async def test_the_log_stream_ends_with_its_permission(root, revocation, nursery):
    """It has no line from after that."""

    async def revoke() -> None:
        await trio.sleep(1)
        logging.getLogger("catalog").warning("before")
        await trio.sleep(1)
        await change(root, revocation)
        logging.getLogger("catalog").warning("s3cret")

    nursery.start_soon(revoke)
    transport = httpx.ASGITransport(build_app(Site(root, "s1", "dc1")))
    async with httpx.AsyncClient(transport=transport, headers={"X-Consul-Token": "user"}) as web:
        with trio.fail_after(30):
            text = (await web.get("http://agent/v1/agent/monitor")).text

    assert "before" in text
    assert "s3cret" not in text


@REVOCATIONS
async def test_an_idle_subscription_learns_of_a_revocation(root, revocation):
    """It does not go on to claim that its copy is current."""
    await root.register(Service("db"))
    async with root.with_token(TOKEN.secret).subscribe("db") as db:
        await anext(db)
        await change(root, revocation)
        with trio.fail_after(10), pytest.raises(PermissionDenied):
            await anext(db)


async def test_the_later_of_two_tokens_counts(root):
    """A catalog that is narrowed to a weak token does not keep the strong one."""
    with pytest.raises(PermissionDenied):
        await root.with_token("unknown").put("key", b"")


async def test_copies_follow_the_permissions_without_a_change_of_their_rows(root):
    """A subscription, and the cache of lookups, lose rows and get them back."""
    user = root.with_token(TOKEN.secret)
    await root.register(Service("db"))
    for key in ("a", "b"):
        await root.put(key, b"")
    hidden = {"key": {"b": {"policy": "deny"}}, "node": {"s1": {"policy": "deny"}}}
    async with user.subscribe_keys() as keys:
        seen = []
        for rules in (ALL, ALL | hidden, ALL):
            await change(root, SetPolicy(Policy(POLICY.id, POLICY.name, json.dumps(rules))))
            await trio.sleep(7)
            cached = await user.ask(Lookup("db", max_age=60.0))
            seen.append(([one.key for one in keys.view], len(cached.value.instances)))

    assert [(["a", "b"], 1), (["a"], 0), (["a", "b"], 1)] == seen
