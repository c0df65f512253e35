"""Tests of subscriptions: against a scripted agent, and in a cluster."""

from __future__ import annotations

from contextlib import AsyncExitStack
from math import inf
from random import Random

import pytest
import trio
from attrs import evolve
from trio.testing import wait_all_tasks_blocked

from catalog._calls.servers import Results, Servers
from catalog._client import subscriptions
from catalog._client.subscriptions import Subscribing, Subscription
from catalog._registry.calls import Reply
from catalog._registry.keys.values import KeyChange
from catalog._registry.services.part import Services
from catalog._registry.services.values import Change, ChangeKind, Instance, Node, Service, View
from catalog.errors import NoPath, NoServers
from catalog.testing import open_cluster
from quorumkit._tasks.nursery import background_task

ADDED, UPDATED, REMOVED = ChangeKind.ADDED, ChangeKind.UPDATED, ChangeKind.REMOVED


def instance(number: int) -> Instance:
    """Return the instance that was added at this index."""
    return Instance(Node("n", "h"), Service("web", f"web-{number}"), None, (), number, number)


def view(index: int, *numbers: int) -> View:
    """Return a view with these instances."""
    return View(index, "web", tuple(map(instance, numbers)))


def added(number: int) -> Change:
    """Return the change that added that instance."""
    return Change(number, ADDED, instance(number))


class Script:
    """Answers each lookup with the next reply that the test provides."""

    def __init__(self) -> None:
        self.asked: list[int | None] = []
        self._send, self._receive = trio.open_memory_channel[Reply[View] | Exception](99)

    def say(self, *answers: View | Exception, **fields) -> None:
        for given in answers:
            answer = Reply(given, given.index, **fields) if isinstance(given, View) else given
            self._send.send_nowait(answer)

    async def __call__(self, _name, options, **_selection) -> Reply[View]:
        self.asked.append(options.after)
        answer = await self._receive.receive()
        if isinstance(answer, Exception):
            raise answer
        return answer


@pytest.fixture
def script() -> Script:
    """A script without replies."""
    return Script()


@pytest.fixture
async def web(script, nursery, monkeypatch):
    """A running subscription to the scripted agent."""
    subscription = Subscription("web", script, Random(1))
    monkeypatch.setattr(subscriptions, "CHANGES_WAITING_MAX", 3)
    async with background_task(nursery, subscription.run):
        yield subscription


@pytest.fixture
async def subscribing(script, nursery) -> Subscribing[Subscription]:
    """The result of `Catalog.subscribe`."""
    return Subscribing(Subscription("web", script, Random(1)), nursery)


async def test_a_subscription_yields_the_full_view_and_then_each_change(
    script, web, autojump_clock
):
    """Each request continues from the index of the previous reply."""
    assert (inf, ()) == (web.age, web.view.instances)
    script.say(view(3, 3))
    assert view(3, 3) == await anext(web)
    script.say(view(4, 3, 4), view(4, 3, 4), view(6, 3, 4, 6))

    assert [added(4), added(6)] == [await anext(web) for _ in range(2)]
    await wait_all_tasks_blocked()
    assert [None, 3, 4, 4, 6] == script.asked
    assert view(6, 3, 4, 6) == web.view


async def test_a_subscription_keeps_its_place_in_the_queue_of_a_busy_agent(
    script, nursery, autojump_clock
):
    """If it gave up and asked again, it would never reconnect."""

    async def follow(*_arguments) -> Reply[View]:
        await trio.sleep(20)
        return Reply(view(3, 3), 3)

    web = Subscription("web", script, Random(1), follow)
    script.say(view(3, 3), known_leader=False)
    async with background_task(nursery, web.run):
        await trio.sleep(10)
        assert not web.connected
        await trio.sleep(15)
        assert web.connected


async def test_changes_are_applied_in_order(script, web, autojump_clock):
    """Of those in one reply, removals come first, and the others follow as they happened."""
    script.say(view(4, 3, 4))
    await anext(web)
    updated = evolve(instance(3), modify_index=7)
    script.say(View(7, "web", (updated, instance(5))))

    expected = [(REMOVED, instance(4)), (ADDED, instance(5)), (UPDATED, updated)]
    assert [Change(7, *change) for change in expected] == [await anext(web) for _ in range(3)]


async def test_a_subscription_without_a_context_manager_fetches_on_demand(
    script, subscribing, autojump_clock
):
    """Without a block the reader sends the requests, and survives a lost server."""
    script.say(view(1, 1), NoServers("gone"), view(2, 1, 2))
    web = aiter(subscribing)

    assert [view(1, 1), added(2)] == [await anext(web) for _ in range(2)]
    assert [None, 1, 1] == script.asked


async def test_an_empty_service_is_a_view_too(script, web, autojump_clock):
    """The reader can distinguish an empty service from one that is still loading."""
    script.say(view(1))

    assert view(1) == await anext(web)
    await wait_all_tasks_blocked()
    assert [None, 1] == script.asked


async def test_a_disconnected_subscription_keeps_its_view_and_its_age_grows(
    script, web, autojump_clock
):
    """The subscription resumes at any server."""
    script.say(view(3, 3))
    await anext(web)
    assert web.connected
    script.say(*[NoServers("gone")] * 4)
    await trio.sleep(0.5)
    assert (False, 0.5, view(3, 3)) == (web.connected, web.age, web.view)

    script.say(view(4, 3, 4))
    assert added(4) == await anext(web)
    assert web.connected
    assert {None, 3} == set(script.asked[:-1])


async def test_a_silent_or_leaderless_server_counts_as_disconnected(script, web, autojump_clock):
    """Neither is an error, but changes may be missing."""
    script.say(view(3, 3))
    await trio.sleep(13)
    assert not web.connected
    script.say(view(3, 3))
    await trio.sleep(1)
    assert web.connected
    script.say(view(3, 3), known_leader=False)
    await trio.sleep(1)
    assert not web.connected


async def test_an_unknown_data_centre_is_logged_once(script, web, caplog, autojump_clock):
    """It may join later, so the subscription goes on."""
    script.say(*[NoPath("no server of 'typo' is known")] * 3, view(3))

    assert view(3) == await anext(web)
    assert 1 == caplog.text.count("waits for its data centre: no server of 'typo' is known")


async def test_a_lagging_server_does_not_reset_the_age(script, web, autojump_clock):
    """The age of the answer counts, and the copy never gets older by an answer."""
    script.say(view(3), age=7.0)
    await anext(web)
    assert 7.0 == web.age
    script.say(view(3), age=1.0)
    script.say(view(3), age=50.0)
    await wait_all_tasks_blocked()
    assert 1.0 == web.age


async def test_a_subscription_never_returns_to_an_older_state(script, web, autojump_clock):
    """The older result of a server that lags is ignored, and the leader is asked."""
    script.say(view(3, 3))
    await anext(web)
    script.say(view(2), view(4, 3, 4))

    assert added(4) == await anext(web)
    assert [None, 3, None] == script.asked[:3]


async def test_a_slow_reader_gets_a_view_instead(script, web, autojump_clock):
    """Changes beyond the limit are dropped as a whole, never some of them."""
    script.say(view(1, 1))
    await anext(web)
    script.say(*(view(last, *range(1, last + 1)) for last in (3, 5, 6)))
    await wait_all_tasks_blocked()

    assert view(6, *range(1, 7)) == await anext(web)
    script.say(view(7, *range(1, 8)))
    assert added(7) == await anext(web)


async def test_a_rebuilt_cluster_resets_the_subscription(script, web, autojump_clock):
    """Its indexes mean something else; the reader gets a view of it."""
    script.say(view(100, 100))
    await anext(web)
    script.say(view(2, 2), view(2, 2))

    assert view(2, 2) == await anext(web)
    assert [None, 100, None] == script.asked[:3]


async def test_a_reader_that_paused_notices_a_new_cluster(script, subscribing, autojump_clock):
    """Without a block it saw no error, and the new log has not reached its index."""
    script.say(view(9, 9), view(2, 2), view(2, 2))
    web = aiter(subscribing)
    await anext(web)
    await trio.sleep(20)

    assert view(2, 2) == await anext(web)


async def test_the_end_of_the_block_ends_the_iteration(script, subscribing, autojump_clock):
    """Unread changes can still be read."""
    async with subscribing as web:
        script.say(view(3, 3))
        await wait_all_tasks_blocked()
    await wait_all_tasks_blocked()

    assert [view(3, 3)] == [update async for update in web]
    assert not web.connected


async def test_transit_time_counts_towards_the_age(script, web, autojump_clock):
    """The agent waits for at most 5 of 7 seconds, so the reply may be 2 seconds old."""
    script.say(view(3))
    await trio.sleep(7)
    script.say(view(3), age=1.0)
    await wait_all_tasks_blocked()

    assert 3.0 == web.age


async def test_a_block_may_iterate_over_its_context_manager(script, subscribing, autojump_clock):
    """The background task continues to keep the view current."""
    script.say(view(1))
    async with subscribing as web:
        with trio.move_on_after(1):
            async for _ in subscribing:
                pass
        script.say(view(2, 2))
        await trio.sleep(1)

        assert view(2, 2) == web.view


async def test_concurrent_readers_without_a_context_manager_are_serialized(
    script, subscribing, autojump_clock
):
    """Each of them gets one of the items."""
    web = aiter(subscribing)
    with trio.fail_after(20):
        async with trio.open_nursery() as readers:
            for _ in range(3):
                readers.start_soon(web.__anext__)
            await trio.sleep(1)
            script.say(view(1), view(3, 2, 3))


@pytest.fixture
async def cluster(autojump_clock):
    """A server and a client agent."""
    async with open_cluster(servers=1) as cluster:
        yield cluster


async def test_each_subscription_gets_its_own_changes(cluster, autojump_clock):
    """Changes of services and of keys arrive in order, and one that is refused fails alone."""
    server, client = cluster.nodes["s1"], cluster.nodes["c1"]
    async with client.subscribe("web") as web, client.subscribe("db") as db:
        assert [(), ()] == [(await anext(subscription)).instances for subscription in (web, db)]
        with pytest.raises(ValueError, match="a name must have"):
            await anext(aiter(client.subscribe("")))
        for port in range(1, 5):
            await server.register(Service("web", port=port))
            await trio.sleep(port / 10)
        index = await server.register(Service("db"))

        assert [1, 2, 3, 4] == [(await anext(web)).instance.service.port for _ in range(4)]
        change = await anext(db)
        assert (index, ADDED) == (change.index, change.kind)


@pytest.mark.long
async def test_a_prefix_is_followed_like_a_service(cluster, autojump_clock):
    """It delivers all keys, then each change."""
    server = cluster.nodes["s1"]
    await server.put("a/1", b"")
    async with cluster.nodes["c1"].subscribe_keys("a/") as config:
        assert (await server.get("a/1"),) == await anext(config)
        await server.put("other", b"")
        index = await server.put("a/2", b"")
        assert KeyChange(index, "a/2", await server.get("a/2")) == await anext(config)
        assert KeyChange(await server.delete("a/1"), "a/1", None) == await anext(config)
        assert await server.items("a/") == config.view


@pytest.mark.long
async def test_idle_subscriptions_take_one_request_at_a_time(cluster, monkeypatch, autojump_clock):
    """Their agent holds one watch, reads nothing, and each of them knows that it is current."""
    client, reads, ask = cluster.nodes["c1"], [], Servers._query_once

    def counted(self, options, query, *arguments):
        reads.append(query)
        return ask(self, options, query, *arguments)

    async with client.subscribe("web") as first, client.subscribe("web") as second:
        await trio.sleep(2)
        monkeypatch.setattr(Servers, "_query_once", counted)
        await trio.sleep(16)

        assert Services.lookup not in reads
        assert all(web.connected and web.age < 6 for web in (first, second))


async def test_subscriptions_do_not_poll_while_their_watches_are_queued(
    monkeypatch, autojump_clock
):
    """On a busy agent, the polls would keep the queue from draining. `age` shows the wait."""
    reads, ask, next_result = [], Servers._query_once, Results._next

    def counted(self, options, query, *arguments):
        reads.append(query)
        return ask(self, options, query, *arguments)

    async def slow(self, route):
        async with queue:
            await trio.sleep(1)
        return await next_result(self, route)

    queue = trio.Lock()
    monkeypatch.setattr(Servers, "_query_once", counted)
    monkeypatch.setattr(Results, "_next", slow)
    async with open_cluster(servers=1, clients=0) as cluster, AsyncExitStack() as stack:
        client = await stack.enter_async_context(cluster.connect("s1"))
        webs = [await stack.enter_async_context(client.subscribe(f"web-{n}")) for n in range(10)]
        await trio.sleep(7)
        oldest = max(web.age for web in webs)
        await trio.sleep(7)

        assert reads.count(Services.lookup) <= 2 * len(webs)
        assert all(web.connected and web.age < oldest for web in webs)


async def test_subscriptions_with_gossip_instances_do_not_poll_while_their_watches_restart(
    monkeypatch, autojump_clock
):
    """They still report the changes of those instances."""
    reads, ask, restarting = [], Servers._query_once, set[str]()

    def counted(self, options, query, *arguments):
        reads.append(query)
        return ask(self, options, query, *arguments)

    names = [f"web-{number}" for number in range(6)]
    connected = property(lambda results: results._kwargs.get("name") not in restarting)
    monkeypatch.setattr(Servers, "_query_once", counted)
    monkeypatch.setattr(Results, "connected", connected)
    async with open_cluster(servers=1, clients=0) as cluster, AsyncExitStack() as stack:
        agent = cluster.nodes["s1"]
        for name in names:
            await agent.register(Service(name, replication="gossip"))
        webs = [await stack.enter_async_context(agent.subscribe(name)) for name in names]
        await trio.sleep(2)
        reads.clear()
        restarting.update(names)
        for number, name in enumerate(names):
            await agent.register(Service(names[-1], f"new-{number}", replication="gossip"))
            for _ in range(40):
                await trio.sleep(0.05)
                assert webs[-1].connected
            assert len(webs[-1].view.instances) == number + 2
            restarting.remove(name)
        await trio.sleep(2)

        assert reads.count(Services.lookup) <= 2 * len(webs)
        assert all(web.connected for web in webs)


@pytest.mark.long
async def test_subscriptions_become_stale_without_a_server(cluster, autojump_clock):
    """Their age counts from the last contact, not from the last change. Later they recover."""
    async with cluster.nodes["c1"].subscribe("web") as web:
        await trio.sleep(16)
        await cluster.crash("s1")
        await trio.sleep(20)
        assert not web.connected
        assert 15 <= web.age < 27
        await cluster.start("s1")
        await trio.sleep(15)
        assert web.connected
        assert web.age < 6


@pytest.mark.long
async def test_a_subscription_continues_after_its_server_is_lost(autojump_clock):
    """It misses no effect of the changes in between."""
    async with open_cluster() as cluster:
        server = cluster.nodes["s2"]
        await server.register(Service("web", "a"))
        async with cluster.nodes["c1"].subscribe("web") as web:
            first = await anext(web)
            cluster.partition("c1")
            await server.register(Service("web", "b"))
            await server.deregister("a")
            await trio.sleep(20)
            assert (first, False) == (web.view, web.connected)
            await cluster.crash("s1")
            cluster.heal()

            with trio.fail_after(300):
                found = [await anext(web) for _ in range(2)]
            expected = [(REMOVED, "a"), (ADDED, "b")]
            assert expected == [(change.kind, change.instance.service.id) for change in found]
