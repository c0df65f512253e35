"""Many subscriptions with one request at a time, against a replica in this process."""

from __future__ import annotations

from contextlib import AsyncExitStack
from random import Random

import pytest
import trio

from catalog.client.background import background_task
from catalog.client.multiplexer import Multiplexer
from catalog.client.subscriptions import KeySubscription, Subscription
from catalog.errors import NoServers
from catalog.server import subscriptions
from catalog.values.commands import PutKey, RegisterNode, RegisterService
from catalog.values.model import ChangeKind, Node, Service
from tests.catalog.server.replicas import LocalReplica

NODE = RegisterNode(Node("n", "10.0.0.1"))


def register(name: str, port: int = 1) -> RegisterService:
    return RegisterService("n", Service(name, port=port))


@pytest.fixture
async def replica(write, nursery) -> LocalReplica:
    """A server with one node."""
    replica = LocalReplica(write, nursery)
    replica.do(NODE)
    return replica


@pytest.fixture
async def stack(replica, nursery):
    """Subscriptions that are entered here share one multiplexer."""
    transport = Multiplexer(replica, nursery)

    async with AsyncExitStack() as stack:

        async def follow(name: str, kind=Subscription):
            one = kind(name, transport, random=Random(1))
            await stack.enter_async_context(background_task(nursery, one.run))
            return one

        stack.follow = follow  # type: ignore[attr-defined]
        yield stack


async def test_idle_subscriptions_take_one_request_at_a_time(replica, stack, autojump_clock):
    """Any number of them share the request, and each knows that it is current."""
    found = [await stack.follow(f"web-{number}") for number in range(300)]
    for one in found:
        await anext(one)
    await trio.sleep(10)
    before = len(replica.requests)
    await trio.sleep(600)

    assert 110 < len(replica.requests) - before < 130
    assert all(one.connected and one.age < 6 for one in found)


async def test_each_subscription_gets_its_own_changes(replica, stack, autojump_clock):
    """Changes of services and of keys arrive in order."""
    web, db = await stack.follow("web"), await stack.follow("db")
    config = await stack.follow("config/", KeySubscription)
    assert () == (await anext(web)).instances
    assert () == (await anext(db)).instances
    assert () == await anext(config)
    for port in range(1, 5):
        replica.do(register("web", port))
        await trio.sleep(port / 10)
    replica.do(register("db"), PutKey("config/a", b"1"), PutKey("other", b""))

    changes = [await anext(web) for _ in range(4)]
    assert [1, 2, 3, 4] == [one.instance.service.port for one in changes]
    assert ChangeKind.ADDED is (await anext(db)).kind
    assert "config/a" == (await anext(config)).key


async def test_another_server_continues_without_a_gap(replica, stack, autojump_clock):
    """The new server does not know the subscriptions, but reports the missed changes."""
    web = await stack.follow("web")
    await anext(web)
    replica.restart()
    replica.do(register("web", 1), register("web", 2))

    assert [1, 2] == [(await anext(web)).instance.service.port for _ in range(2)]


async def test_without_a_server_subscriptions_grow_old(replica, stack, autojump_clock):
    """They recover when a server is back."""
    web = await stack.follow("web")
    await anext(web)
    replica.fail(NoServers("down"))
    await trio.sleep(60)
    assert not web.connected
    assert 55 < web.age < 66
    replica.fail(None)
    await trio.sleep(10)
    assert web.connected
    assert web.age < 6


async def test_a_server_forgets_subscriptions_that_ended(replica, nursery, autojump_clock):
    """It drops closed ones at once, and those of a vanished client at the next request."""
    transport = Multiplexer(replica, nursery)
    one, two = (Subscription(name, transport, random=Random(1)) for name in ("web", "db"))
    async with background_task(nursery, one.run):
        async with background_task(nursery, two.run):
            await anext(one)
            await anext(two)
        await trio.sleep(6)  # the poll that brought the request has ended
        (client,) = replica.subscriptions._clients.values()
        assert ["web"] == [one.request.name for one in client.cursors.values()]
    await trio.sleep(1)

    async with background_task(nursery, Subscription("x", transport, random=Random(1)).run):
        await trio.sleep(100)
        assert 1 == len(replica.subscriptions._clients)


async def test_large_results_come_in_parts(replica, stack, autojump_clock, monkeypatch):
    """No part may exceed the size limit of a message."""
    monkeypatch.setattr(subscriptions, "ITEMS_MAX", 10)
    for number in range(40):
        replica.do(register(f"web-{number}"))
    found = [await stack.follow(f"web-{number}") for number in range(40)]

    assert [1] * 40 == [len((await anext(one)).instances) for one in found]
