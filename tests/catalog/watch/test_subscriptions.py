"""Tests of subscriptions against a scripted server."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from catalog import Subscription
from catalog.errors import NoPath, NoServers
from catalog.extend import RowChange
from catalog.features.kv.subscription import KeySubscription
from catalog.features.kv.table import KEY_TABLE
from catalog.registry.keys.values import KeyChange, KeyValue
from catalog.registry.services.values import Change, Instance, Node, Service, View
from catalog.store.changes import ChangeKind
from catalog.watch import subscriptions
from catalog.watch.feed import Delta
from catalog.watch.multiplexer import Direct
from catalog.watch.requests import Watch, WatchUpdate
from catalog.watch.subscriptions import Subscribing
from quorumkit.nursery import background_task


def instance(number: int) -> Instance:
    """Return the instance that was added at this index."""
    return Instance(Node("n", "h"), Service("web", f"web-{number}"), None, (), number, number)


def added(number: int) -> Change:
    """Return the change that added that instance."""
    return Change(number, ChangeKind.ADDED, instance(number))


def changes(since: int, index: int, found: tuple[Change, ...]) -> Delta:
    """Return the delta with these changes."""
    rows = tuple(RowChange(one.index, one.kind, one.instance) for one in found)
    return Delta.of_changes(Instance, since, index, rows)


class Script:
    """Answers each request with the next reply that the test provides."""

    def __init__(self) -> None:
        self.asked: list[int | None] = []
        self._send, self._receive = trio.open_memory_channel[WatchUpdate | Exception](99)

    def say(self, update, *, age=0.0, epoch="e", held=inf):
        if isinstance(update, View):
            update = Delta.of_rows(Instance, update.index, update.instances)
        self._send.send_nowait(
            update if isinstance(update, Exception) else WatchUpdate(update, age, epoch, held)
        )

    async def __call__(self, request: Watch) -> WatchUpdate:
        self.asked.append(request.after)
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
    """A running subscription to the scripted server."""
    subscription = Subscription("web", Direct(script), random=Random(1))
    monkeypatch.setattr(subscriptions, "CHANGES_WAITING_MAX", 3)
    async with background_task(nursery, subscription.run):
        yield subscription


async def test_first_comes_the_view_and_then_each_change(script, web, autojump_clock):
    """Each request continues from the index of the previous reply."""
    assert inf == web.age
    assert () == web.view.instances
    script.say(View(3, "web", (instance(3),)))
    assert View(3, "web", (instance(3),)) == await anext(web)
    script.say(changes(3, 5, (added(4), added(5))))
    script.say(changes(5, 5, ()))
    script.say(changes(5, 6, (added(6),)))

    assert [added(4), added(5), added(6)] == [await anext(web) for _ in range(3)]
    await wait_all_tasks_blocked()
    assert [None, 3, 5, 5, 6] == script.asked
    assert 4 == len(web.view.instances)


async def test_a_reader_without_a_block_sends_its_own_requests(script, nursery, autojump_clock):
    """Without a block the reader sends the requests, and survives a lost server."""
    script.say(View(1, "web", (instance(1),)))
    script.say(NoServers("gone"))
    script.say(changes(1, 2, (added(2),)))
    found = []
    async for news in Subscribing(Subscription("web", Direct(script), random=Random(1)), nursery):
        found.append(news)
        if len(found) == 2:
            break

    assert [View(1, "web", (instance(1),)), added(2)] == found
    assert [None, 1, 1] == script.asked


async def test_an_empty_service_is_a_view_too(script, web, autojump_clock):
    """The reader can distinguish an empty service from one that is still loading."""
    script.say(View(0, "web", ()))

    assert View(0, "web", ()) == await anext(web)
    await wait_all_tasks_blocked()
    assert [None, 0] == script.asked


async def test_without_contact_the_copy_stays_and_grows_old(script, web, autojump_clock):
    """The subscription resumes at any server, and duplicate changes are reported once."""
    script.say(View(3, "web", (instance(3),)))
    await anext(web)
    await wait_all_tasks_blocked()
    assert web.connected
    for _ in range(4):
        script.say(NoServers("gone"))
    await trio.sleep(0.5)
    assert not web.connected
    assert 0.5 <= web.age < 60
    assert 1 == len(web.view.instances)

    script.say(changes(2, 4, (added(3), added(4))))
    assert added(4) == await anext(web)
    assert web.connected
    assert {None, 3} == set(script.asked[:-1])


async def test_an_unknown_data_centre_is_logged_once(script, web, caplog, autojump_clock):
    """It may join later, so the subscription goes on."""
    for _ in range(3):
        script.say(NoPath("no server of 'typo' is known"))
    script.say(View(3, "web", ()))

    assert View(3, "web", ()) == await anext(web)
    assert 1 == caplog.text.count("waits for its data centre: no server of 'typo' is known")


async def test_a_server_that_is_behind_cannot_make_the_copy_look_fresh(script, web, autojump_clock):
    """The age of the answer counts, and the copy never gets older by an answer."""
    script.say(View(3, "web", ()), age=7.0)
    await anext(web)
    assert 7.0 == web.age
    script.say(changes(3, 3, ()), age=1.0)
    script.say(changes(3, 3, ()), age=50.0)
    await wait_all_tasks_blocked()
    assert 1.0 == web.age


async def test_a_slow_reader_gets_a_view_instead(script, web, autojump_clock):
    """Changes beyond the limit are dropped as a whole, never some of them."""
    script.say(View(1, "web", (instance(1),)))
    await anext(web)
    script.say(changes(1, 3, (added(2), added(3))))
    script.say(changes(3, 5, (added(4), added(5))))
    script.say(changes(5, 6, (added(6),)))
    await wait_all_tasks_blocked()

    view = await anext(web)
    assert isinstance(view, View)
    assert (6, 6) == (view.index, len(view.instances))
    script.say(changes(6, 7, (added(7),)))
    assert added(7) == await anext(web)


async def test_truncated_history_gives_a_view_if_anything_changed(script, web, autojump_clock):
    """The server sends a full view, which wakes the reader only if its index is newer."""
    script.say(View(1, "web", (instance(1),)))
    await anext(web)
    script.say(View(1, "web", (instance(1),)))
    script.say(View(9, "web", (instance(9),)))

    assert View(9, "web", (instance(9),)) == await anext(web)


async def test_a_rebuilt_cluster_resets_the_subscription(script, web, autojump_clock):
    """Its indexes mean something else; the reader gets a view of it."""
    script.say(View(100, "web", (instance(100),)), epoch="old")
    await anext(web)
    script.say(changes(100, 100, ()), epoch="new")
    script.say(View(2, "web", (instance(2),)), epoch="new")

    assert View(2, "web", (instance(2),)) == await anext(web)
    assert [None, 100, None] == script.asked[:3]


async def test_the_end_of_the_block_ends_the_iteration(script, nursery, autojump_clock):
    """Unread changes can still be read."""
    web = Subscription("web", Direct(script), random=Random(1))
    async with background_task(nursery, web.run):
        script.say(View(3, "web", (instance(3),)))
        await wait_all_tasks_blocked()
    await wait_all_tasks_blocked()

    assert [View(3, "web", (instance(3),))] == [news async for news in web]
    assert not web.connected


async def test_a_prefix_is_followed_like_a_service(nursery, monkeypatch, autojump_clock):
    """It delivers all keys, then each change, also if the history was dropped."""
    send, receive = trio.open_memory_channel[WatchUpdate](9)
    asked = []

    async def ask(request):
        asked.append(request.after)
        return await receive.receive()

    one, two = KeyValue("a/1", b"", 0, 1, 2), KeyValue("a/2", b"", 0, 3, 3)
    send.send_nowait(WatchUpdate(Delta.of_rows(KeyValue, 2, (one,)), 0.0, "e"))
    config = KeySubscription(KEY_TABLE, "prefix", "a/", Direct(ask), random=Random(1))
    monkeypatch.setattr(subscriptions, "CHANGES_WAITING_MAX", 2)
    async with background_task(nursery, config.run):
        assert (one,) == await anext(config)
        both = RowChange(3, ChangeKind.ADDED, two), RowChange(4, ChangeKind.REMOVED, one)
        send.send_nowait(WatchUpdate(Delta.of_changes(KeyValue, 2, 4, both), 0.0, "e"))
        await wait_all_tasks_blocked()
        assert KeyChange(3, "a/2", two) == await anext(config)
        assert KeyChange(4, "a/1", None) == await anext(config)
        assert (two,) == config.view
        assert [None, 2, 4] == asked

        send.send_nowait(WatchUpdate(Delta.of_rows(KeyValue, 5, ()), 0.0, "e"))
        assert KeyChange(5, "a/2", None) == await anext(config)

        changed = tuple(KeyValue(f"a/{number}", b"", 0, 6, 6) for number in range(3))
        send.send_nowait(WatchUpdate(Delta.of_rows(KeyValue, 6, changed), 0.0, "e"))
        await wait_all_tasks_blocked()
        assert changed == await anext(config)
        assert config.age == 0.0


async def test_transit_time_counts_towards_the_age(script, web, autojump_clock):
    """The server held the request for 3 of 5 seconds, so the reply may be 2 seconds old."""
    await trio.sleep(5)
    script.say(View(3, "web", ()), age=1.0, held=3.0)
    await trio.testing.wait_all_tasks_blocked()

    assert 3.0 == web.age


async def test_a_view_after_truncated_history_is_always_reported(script, web, autojump_clock):
    """An instance may have come and gone meanwhile; there is no silent gap."""
    script.say(View(3, "web", (instance(3),)))
    await anext(web)
    script.say(View(5, "web", (instance(3),)))
    with trio.fail_after(1):
        news = await anext(web)

    assert View(5, "web", (instance(3),)) == news
