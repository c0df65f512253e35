"""Many subscriptions with one request at a time, against a replica in this process."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial
from random import Random

import pytest
import trio

from catalog import Subscription
from catalog.errors import NoServers
from catalog.features.kv.commands import PutKey
from catalog.features.kv.subscription import KeySubscription
from catalog.features.kv.table import KEY_TABLE
from catalog.features.services.commands import RegisterNode, RegisterService
from catalog.registry.services.values import Node, Service
from catalog.unchecked import evolve_unchecked
from catalog.store.changes import ChangeKind
from catalog.watch import server as subscriptions
from catalog.watch.multiplexer import Multiplexer
from catalog.watch.requests import Watch, WatchMany
from catalog.watch.subscriptions import Subscribing
from quorumkit.nursery import background_task
from tests.catalog.replicas import LocalReplica
from tests.catalog.stores import Registry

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
    config = await stack.follow("config/", partial(KeySubscription, KEY_TABLE, "prefix"))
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
        assert ["web"] == [one.topic[2] for one in client.cursors.values()]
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


async def test_changes_need_no_further_request(replica, stack, autojump_clock):
    """The server pushes them while one poll lasts."""
    web = await stack.follow("web")
    await anext(web)
    await trio.sleep(1)
    before = len(replica.requests)
    for port in range(1, 50):
        replica.do(register("web", port))
        assert port == (await anext(web)).instance.service.port

    assert before == len(replica.requests)


async def test_subscriptions_to_one_service_share_its_changes(replica, stack, autojump_clock):
    """This also holds if they started at different times."""
    found = []
    for port in range(1, 4):
        found.append(await stack.follow("web"))
        await trio.sleep(1)
        replica.do(register("web", port))
    await trio.sleep(1)

    (client,) = replica.subscriptions._clients.values()
    assert 1 == len(client.cursors)
    assert [3, 3, 3] == [one.view.instances[0].service.port for one in found]


async def test_a_lost_answer_loses_no_change(replica, nursery, autojump_clock):
    """A route repeats a request whose connection broke, perhaps at the same server."""
    lost = []

    async def ask(request):
        request = evolve_unchecked(request, push=None)
        answer = await replica(request)
        if web.known and answer.updates and not lost:
            lost.append(answer)
            return await replica(request)
        return answer

    web = Subscription("web", Multiplexer(ask, nursery), random=Random(1))
    async with background_task(nursery, web.run):
        await anext(web)
        replica.do(register("web"))
        await trio.sleep(20)

        assert lost
        assert 1 == len(web.view.instances)


async def test_a_change_that_could_not_be_pushed_in_time_is_returned(replica, autojump_clock):
    """The connection of a slow client has no room until the poll ends."""
    full, _unread = trio.open_memory_channel[object](0)
    request = WatchMany("slow", 1, ((7, Watch("services", "service", "web", None)),), wait=5)
    answer = await replica(evolve_unchecked(request, push=full.send))

    assert [7] == [number for number, _ in answer.updates]


async def test_a_poll_ends_at_the_limit_of_pushes(replica, stack, autojump_clock, monkeypatch):
    """The next poll continues without a gap."""
    monkeypatch.setattr(subscriptions, "PUSHES_MAX", 3)
    web = await stack.follow("web")
    await anext(web)
    for port in range(1, 13):
        replica.do(register("web", port))
        assert port == (await anext(web)).instance.service.port

    assert 4 <= replica.requests[-1].poll


async def test_the_age_in_an_outage_counts_from_the_last_contact(replica, stack, autojump_clock):
    """It does not count from the last change, which may be much older."""
    web = await stack.follow("web")
    await trio.sleep(100)
    replica.fail(NoServers("down"))
    await trio.sleep(10)

    assert 10 <= web.age < 17


@pytest.fixture
async def subscribing(replica, nursery) -> Subscribing[Subscription]:
    """The result of `Catalog.subscribe`."""
    web = Subscription("web", Multiplexer(replica, nursery), random=Random(1))
    return Subscribing(web, nursery)


async def test_a_block_may_iterate_over_its_context_manager(replica, subscribing, autojump_clock):
    """The background task continues to keep the view current."""
    async with subscribing as web:
        await trio.sleep(1)
        with trio.move_on_after(1):
            async for _ in subscribing:
                pass
        replica.do(register("web"))
        await trio.sleep(1)

        assert 1 == len(web.view.instances)


async def test_readers_without_a_block_take_turns(replica, subscribing, autojump_clock):
    """Each of them gets one of the items."""
    web = aiter(subscribing)
    with trio.fail_after(20):
        async with trio.open_nursery() as readers:
            for _ in range(3):
                readers.start_soon(web.__anext__)
            await trio.sleep(1)
            replica.do(register("web", 1), register("web", 2))


async def test_a_reader_that_paused_notices_a_new_cluster(replica, subscribing, autojump_clock):
    """Without a block it saw no error, and the new log has not reached its index."""
    replica.do(register("web", 1), register("web", 2))
    web = aiter(subscribing)
    await anext(web)
    await trio.sleep(20)
    replica.registry = Registry()
    replica.restart("another epoch")
    replica.do(NODE, register("web", 3))

    with trio.fail_after(20):
        assert 3 == (await anext(web)).instances[0].service.port


async def test_only_the_server_that_answered_continues(replica, write, nursery, autojump_clock):
    """The answer of the other server was lost, so its cursors are not those of the client."""
    other = LocalReplica(write, nursery, name="other")
    await other(WatchMany("id", 1))
    second = WatchMany((await replica(WatchMany("id", 1))).session, 2)

    assert not (await other(second)).known
    assert (await replica(second)).known
