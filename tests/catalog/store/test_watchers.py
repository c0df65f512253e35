"""Tests of notifications: a reader is woken only by its own topics."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from catalog.features.kv.commands import DeleteKey, PutKey
from catalog.registry.services.checks import Status
from catalog.features.services.commands import RegisterNode, RegisterService, SetNodeHealth
from catalog.registry.services.values import Node, Service
from catalog.store.command import Applied
from catalog.store.topics import Topic
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]


@pytest.fixture
def watched() -> Registry:
    """An empty registry."""
    return Registry()


async def woken(nursery: trio.Nursery, watched: Registry, *topics: Topic) -> list[Topic]:
    """Wait for topics, a task each; return the list of those woken as it grows."""
    found: list[Topic] = []

    async def wait(topic: Topic) -> None:
        await watched.wait_change(topic)
        found.append(topic)

    for topic in topics:
        nursery.start_soon(wait, topic)
    await wait_all_tasks_blocked()
    return found


async def test_a_key_wakes_itself_and_its_prefixes(watched, write, nursery) -> None:
    """Readers of other keys and prefixes are not woken."""
    topics = [("keys", "key", "a/b"), ("keys", "key", "a"), ("keys", "key", "a/bc")]
    topics += [
        ("keys", "prefix", ""),
        ("keys", "prefix", "a/"),
        ("keys", "prefix", "a/b"),
        ("keys", "prefix", "a/bc"),
    ]
    found = await woken(nursery, watched, *topics)
    write(watched, PutKey("a/b", b""))
    await wait_all_tasks_blocked()

    assert {
        ("keys", "key", "a/b"),
        ("keys", "prefix", ""),
        ("keys", "prefix", "a/"),
        ("keys", "prefix", "a/b"),
    } == set(found)
    write(watched, DeleteKey("", recurse=True), PutKey("a", b""), PutKey("a/bc", b""))
    await wait_all_tasks_blocked()
    assert set(topics) == set(found)
    assert not watched._watchers._callbacks
    assert not watched._watchers._prefix_lengths


async def test_a_reader_may_wait_for_several_topics(watched, write, nursery) -> None:
    """The first changed topic wakes it, and all its callbacks are removed."""
    done = []

    async def wait() -> None:
        await watched.wait_change(("keys", "key", "a"), ("services", "service", "web"))
        done.append(True)

    nursery.start_soon(wait)
    await wait_all_tasks_blocked()
    write(watched, RegisterNode(Node("n", "h")), RegisterService("n", Service("web")))
    await wait_all_tasks_blocked()

    assert done == [True]
    assert not watched._watchers._callbacks


async def test_a_restored_snapshot_wakes_all_readers(watched, write, nursery) -> None:
    """Any value may have changed."""
    found = await woken(
        nursery, watched, ("keys", "key", "a"), ("keys", "prefix", "b"), ("services", "nodes", "")
    )
    watched.restore(Registry().to_bytes())
    await wait_all_tasks_blocked()

    assert len(found) == 3
    assert watched.restored == 1


@pytest.mark.long
async def test_readers_of_other_topics_are_not_woken(watched, write, nursery) -> None:
    """Ten thousand readers sleep through changes of a service, a key and a node."""
    groups = ("keys", "key"), ("keys", "prefix"), ("services", "service"), ("services", "node")
    topics = [(*group, f"x{number}") for number in range(2500) for group in groups]
    found = await woken(nursery, watched, *topics)
    write(
        watched,
        RegisterNode(Node("n", "h")),
        RegisterService("n", Service("web")),
        SetNodeHealth("n", Status.PASSING),
        PutKey("k", b""),
    )
    await wait_all_tasks_blocked()
    assert found == []

    write(watched, PutKey("x17", b""))
    await wait_all_tasks_blocked()
    assert {("keys", "key", "x17"), ("keys", "prefix", "x17"), ("keys", "prefix", "x1")} == set(
        found
    )
    nursery.cancel_scope.cancel()


async def test_a_cancelled_reader_leaves_nothing_behind(watched) -> None:
    """Callbacks of cancelled readers must not accumulate."""
    with trio.move_on_after(0):
        await watched.wait_change(("keys", "key", "a"), ("keys", "prefix", "b"))

    assert not watched._watchers._callbacks
    assert not watched._watchers._prefix_lengths
