"""The registry from end to end: waiting, locks, transactions, checks, through a real server."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import trio

from catalog import (
    Agent,
    AgentConfig,
    Consistency,
    Node,
    ReadOptions,
    Refused,
    Service,
    Status,
    TcpCheck,
    TtlCheck,
    connect,
    open_catalog,
)
from catalog._agent.local.registrar import Registrar
from catalog._agent.lookups import Lookups
from catalog._registry.keys.part import LOCKED, Keys
from catalog._registry.keys.values import KeyChange
from catalog._registry.services.checks import AliasCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState
from catalog._registry.sessions.part import Sessions
from catalog._registry.steps import (
    ExpectAbsent,
    PutKey,
    ReadKey,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Step,
)

DEV = AgentConfig.dev(bind="127.0.0.1:0")


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    """A single server whose node is registered and healthy."""
    async with open_catalog(DEV) as agent:
        with trio.fail_after(20):
            await agent.wait_leader()
            await node_is(agent, Status.PASSING)
        yield agent


async def node_is(agent: Agent, status: Status) -> None:
    """Wait until the catalog has the gossip health of the agent's node."""
    after: int | None = None
    while True:
        reply = await agent.call(Lookups.node, agent.name, ReadOptions(after=after))
        if reply.value and reply.value.health and reply.value.health.status is status:
            return
        after = reply.index


async def test_a_blocking_query_waits_for_its_own_key_only(agent):
    """A key's reader is answered when that key changes; another key leaves it waiting."""
    index = await agent.put("a", b"1")
    replies = []

    async def wait() -> None:
        replies.append(await agent.query(ReadOptions(after=index, wait=30), Keys.get, "a"))

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await agent.put("b", b"1")
            await trio.sleep(0.05)
            assert replies == []
            written = await agent.put("a", b"2")

    (reply,) = replies
    assert (b"2", written, True) == (reply.value.value, reply.index, reply.known_leader)


async def test_a_blocking_query_times_out_with_the_current_state(agent):
    """It returns after its wait, with an unchanged index."""
    index = await agent.put("a", b"1")
    begun = trio.current_time()
    reply = await agent.query(ReadOptions(after=index, wait=0.1), Keys.items, "a")

    assert trio.current_time() - begun >= 0.1
    assert (index, 1) == (reply.index, len(reply.value))


async def test_a_stale_answer_that_is_too_old_is_not_given(agent):
    """With `max_stale` the read goes to the leader instead, and is current."""
    await agent.put("a", b"1")
    reply = await agent.query(ReadOptions(Consistency.STALE, max_stale=0.0), Keys.get, "a")

    assert (b"1", 0.0) == (reply.value.value, reply.age)


async def test_a_lock_has_one_holder_and_a_token(agent):
    """The test uses the public methods. The second session must wait for the release."""
    session = await agent.create_session(agent.name, ttl=30, lock_delay=0)
    two = await agent.create_session(agent.name, ttl=30)
    token = await agent.acquire("jobs", session, b"one")
    with pytest.raises(Refused) as refused:
        await agent.acquire("jobs", two)
    assert LOCKED == refused.value.code

    await agent.destroy_session(session)
    later = await agent.acquire("jobs", two)
    assert (("jobs", 1, session), ("jobs", 2, two)) == (
        (token.key, token.lock_index, token.session),
        (later.key, later.lock_index, later.session),
    )
    assert [two] == [session.id for session in await agent.sessions()]


async def test_a_session_is_renewed_or_ends(agent):
    """Without renewals it ends within twice its TTL, and cannot be renewed afterwards."""
    session = await agent.create_session(agent.name, ttl=0.3)
    for _ in range(4):
        await trio.sleep(0.1)
        assert await agent.renew_session(session)
    reply = await agent.read(Sessions.all)
    with trio.fail_after(20):
        while reply.value:
            reply = await agent.query(ReadOptions(after=reply.index), Sessions.all)

    assert not await agent.renew_session(session)


async def test_a_transaction_is_atomic(agent):
    """It returns all values, or fails with the reasons. A read-only one writes nothing."""
    done = await agent.transact([ExpectAbsent("a"), PutKey("a", b"1"), ReadKey("a")])
    assert b"1" == done.parts[2].values[0].value

    with pytest.raises(Refused, match="step 1 of 2"):
        await agent.transact([ExpectAbsent("a"), PutKey("b", b"1")])
    assert await agent.get("b") is None

    before = (await agent.info())["last_index"]
    await agent.transact([ReadKey("a")])
    assert before == (await agent.info())["last_index"]


async def test_keys_are_followed_through_another_agents_connection(agent):
    """The subscription delivers the current keys, and then each change in order."""
    await agent.put("config/a", b"1")
    async with connect(agent.address) as client, client.subscribe_keys("config/") as config:
        with trio.fail_after(20):
            assert await anext(config) == config.view
            assert [("config/a", b"1")] == [(entry.key, entry.value) for entry in config.view]
            index = await agent.put("config/b", b"2")
            change = await anext(config)
            assert isinstance(change, KeyChange)
            assert (index, "config/b") == (change.index, change.key)
            deleted = await agent.delete("config/", recurse=True)
            assert [KeyChange(deleted, "config/a", None), KeyChange(deleted, "config/b", None)] == [
                await anext(config),
                await anext(config),
            ]


@pytest.mark.long
async def test_external_registrations_stay(agent):
    """An external node keeps its service and its externally run check."""
    operations: list[Step] = [
        RegisterNode(Node("router", "10.9.9.9")),
        RegisterService("router", Service("dns", port=53)),
        RegisterCheck("router", CheckState("ping", Status.PASSING), "dns"),
    ]
    await agent.transact(operations)
    (found,) = (await agent.lookup("dns")).instances
    assert ("10.9.9.9", None) == (found.address, found.node_health)

    await agent.do(Services.set_check, "router", "ping", Status.CRITICAL, "lost")
    reply = await agent.call(Lookups.checks, Status.CRITICAL)
    assert ["ping"] == [check.state.id for check in reply.value]


async def test_the_agents_own_checks_and_maintenance_reach_the_catalog(agent):
    """This covers a separate TTL check, an alias check and maintenance mode."""
    await agent.register(Service("web", checks=[TtlCheck(60, status=Status.PASSING)]))
    await agent.register_check(TtlCheck(60, id="extra"), "web")
    await agent.register_check(AliasCheck("web", id="mirror"), "")
    with trio.fail_after(20):
        assert (await agent.lookup("web")).instances == ()
        await agent.call(Registrar.report, "extra", Status.PASSING, "ok")
        await until_healthy(agent, 1)

        await agent.maintain("web", reason="new disk")
        assert (await agent.lookup("web")).instances == ()
        await agent.maintain("web", enable=False)
        await until_healthy(agent, 1)
    found = {check.state.id: check.state.status for check in await agent.call(Registrar.checks)}
    assert {"extra", "mirror", "service:web"} == found.keys()


async def until_healthy(agent: Agent, count: int) -> None:
    """Wait until this many instances of "web" are healthy."""
    after: int | None = None
    while True:
        reply = await agent.call(Lookups.lookup, "web", ReadOptions(after=after))
        if len(reply.value.instances) == count:
            return
        after = reply.index


async def test_a_session_ends_with_a_check_of_its_service(agent):
    """Its keys are free after the lock-delay."""
    await agent.register(Service("web", checks=[TtlCheck(60, status=Status.PASSING)]))
    session = await agent.create_session(agent.name, checks=["service:web"], lock_delay=0)
    await agent.acquire("k", session)
    await agent.heartbeat("web", Status.CRITICAL)
    reply = await agent.read(Keys.get, "k")
    with trio.fail_after(20):
        while reply.value.session:
            reply = await agent.query(ReadOptions(after=reply.index), Keys.get, "k")
    await agent.destroy_session(session)

    with pytest.raises(Refused, match="critical"):
        await agent.create_session(agent.name, checks=["service:web"])


async def test_a_check_may_be_replaced_by_another_kind(agent, unused_address):
    """A check that is registered again under its ID runs with the new definition."""
    await agent.register_check(TtlCheck(60, id="c", status=Status.PASSING), "")
    await agent.register_check(TcpCheck(unused_address, id="c", interval=0.05), "")
    with trio.fail_after(20):
        while True:
            (check,) = await agent.call(Registrar.checks)
            if check.state.status is Status.CRITICAL:
                break
            await trio.sleep(0.02)
    assert "tcp" == check.state.kind
