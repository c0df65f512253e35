"""Transactions and subscriptions to keys, through a client agent."""

from __future__ import annotations

from uuid import uuid4

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, Denied
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog._registry.keys.values import KeyChange
from catalog._registry.services.checks import Status
from catalog._registry.services.values import CheckState, Node, Service
from catalog._registry.steps import (
    ExpectAbsent,
    PutKey,
    ReadTree,
    RegisterCheck,
    RegisterNode,
    RegisterService,
)
from catalog._registry.transactions import Aborted, Transactions
from catalog.errors import Refusal
from catalog.testing import open_cluster

ACCESS = AccessConfig(enabled=True, default_policy="deny", initial_management="root")
RULES = """key_prefix "mine/" { policy = "write" } service "web" { policy = "write" }"""


@pytest.fixture
async def root():
    """A client agent, with the management token. The token "app" has the rights in `RULES`."""
    async with open_cluster(
        servers=1, configure=lambda config: evolve(config, acl=ACCESS)
    ) as cluster:
        root = cluster.nodes["c1"].with_token("root")
        await root.do(Tokens.set_policy, Policy(str(uuid4()), "app", RULES))
        await root.do(Tokens.set_token, Token(str(uuid4()), "app", policies=["app"]))
        yield root


@pytest.mark.long
async def test_a_denied_step_is_named_and_reads_are_filtered(autojump_clock, root, monkeypatch):
    """Neither a denial nor a transaction that only reads is applied as a command."""
    app = root.with_token("app")
    await root.transact([PutKey("mine/a", b"1"), PutKey("secret", b"2")])
    monkeypatch.delattr(Transactions, "_apply")
    with pytest.raises(Aborted, match="step 2 of 2: Permission denied") as aborted:
        await app.transact([PutKey("mine/b", b""), PutKey("secret", b"")])
    assert [part.code for part in aborted.value.outcome.parts] == ["", Refusal.DENIED]

    (tree,) = (await app.transact([ReadTree("")])).parts
    assert [(entry.key, entry.value) for entry in tree.values] == [("mine/a", b"1")]
    with pytest.raises(Aborted, match="exists"):
        await app.transact([ExpectAbsent("mine/a")])


@pytest.mark.long
async def test_a_new_service_and_its_check_need_only_the_service(autojump_clock, root):
    """A check of the node itself needs the node."""
    await root.transact([RegisterNode(Node("n", "h"))])
    app, check = root.with_token("app"), CheckState("c", Status.PASSING)
    with pytest.raises(Aborted, match="node:write"):
        await app.transact([RegisterService("n", Service("web")), RegisterCheck("n", check)])

    steps = RegisterService("n", Service("web")), RegisterCheck("n", check, "web")
    assert [part.values for part in (await app.transact(steps)).parts] == [(), ()]
    assert all(part.values for part in (await root.transact(steps)).parts)


async def test_a_subscription_gives_all_keys_and_then_each_change(autojump_clock, root):
    """It needs the whole prefix."""
    app = root.with_token("app")
    with trio.fail_after(60):
        async with app.subscribe_keys("mine/") as keys:
            assert await anext(keys) == ()
            index = await app.put("mine/a", b"1")
            assert await anext(keys) == KeyChange(index, "mine/a", await app.get("mine/a"))
            index = await app.delete("mine/a")
            assert await anext(keys) == KeyChange(index, "mine/a", None)
        with pytest.raises(Denied):
            await anext(aiter(app.subscribe_keys("")))
