"""Lookups from an agent's own copies, against a replica in this process."""

from __future__ import annotations

from random import Random

import pytest
import trio

from catalog.errors import NoServers
from catalog.features.local.cached import IDLE_SECONDS, LookupCache
from catalog.features.services.commands import RegisterNode, RegisterService
from catalog.features.services.queries import Lookup
from catalog.registry.services.values import Node, Service, View
from tests.catalog.replicas import LocalReplica

WEB = Service("web", tags=["a"])


class Servers(LocalReplica):
    """A server that has one instance of "web"."""

    def __init__(self, write, nursery) -> None:
        super().__init__(write, nursery)
        self.do(RegisterNode(Node("n", "h")), RegisterService("n", WEB))

    @property
    def view(self) -> View:
        """Return the server's view of "web"."""
        return self.registry.lookup("web")

    @property
    def lookups(self) -> list[Lookup]:
        """The lookups that reached the server."""
        return [one for one in self.requests if isinstance(one, Lookup)]

    @property
    def followed(self) -> set[str]:
        """Names of the services to which the agent subscribes."""
        clients = self.subscriptions._clients.values()
        return {cursor.topic[2] for one in clients for cursor in one.cursors.values()}


@pytest.fixture
async def servers(write, nursery) -> Servers:
    """A server that responds."""
    return Servers(write, nursery)


@pytest.fixture
async def cached(servers, nursery) -> LookupCache:
    """An empty cache."""
    return LookupCache(servers, nursery, Random(1))


async def test_only_the_first_lookup_asks(cached, servers, autojump_clock):
    """After it the agent has a copy, and selects by itself."""
    first = await cached.lookup(Lookup("web", max_age=60.0))
    assert (False, servers.view) == (first.cached, first.value)
    await trio.sleep(1)
    for _ in range(10):
        found = await cached.lookup(Lookup("web", max_age=60.0))
        assert (True, servers.view, servers.view.index, True) == (
            found.cached,
            found.value,
            found.index,
            found.known_leader,
        )
        assert 0 < found.age <= 6
        await trio.sleep(10)

    none = await cached.lookup(Lookup("web", tag="b", max_age=60.0))
    assert (True, ()) == (none.cached, none.value.instances)
    assert [Lookup("web")] == servers.lookups


async def test_the_second_lookup_finds_the_copy_at_once(servers, nursery, autojump_clock):
    """Consul's clients expect that, even if the subscription is answered after the lookup."""

    async def ask(request):
        await trio.sleep(0 if isinstance(request, Lookup) else 0.01)
        return await servers(request)

    cached = LookupCache(ask, nursery, Random(1))
    replies = [await cached.lookup(Lookup("web", max_age=60.0)) for _ in range(2)]

    assert [False, True] == [reply.cached for reply in replies]


async def test_a_copy_that_is_too_old_is_not_used_while_servers_answer(
    cached, servers, autojump_clock
):
    """Between two updates the copy may become older than the caller accepts."""
    await cached.lookup(Lookup("web", max_age=1.0))
    await trio.sleep(4)
    found = await cached.lookup(Lookup("web", max_age=1.0))

    assert not found.cached
    assert 2 == len(servers.lookups)


@pytest.mark.long
async def test_without_servers_the_copy_answers_and_says_its_age(cached, servers, autojump_clock):
    """The copy is used at any age. A service that was never looked up has no copy."""
    await cached.lookup(Lookup("web", max_age=1.0))
    await trio.sleep(1)
    servers.fail(NoServers("down"))
    await trio.sleep(4)
    found = await cached.lookup(Lookup("web", max_age=1.0))
    assert (True, servers.view) == (found.cached, found.value)
    await trio.sleep(3600)
    found = await cached.lookup(Lookup("web", max_age=1.0))
    assert (True, servers.view, False) == (found.cached, found.value, found.known_leader)
    assert 3600 < found.age < 3610

    with pytest.raises(NoServers):
        await cached.lookup(Lookup("db", max_age=1.0))

    servers.fail(None)
    await trio.sleep(5)
    found = await cached.lookup(Lookup("web", max_age=10.0))
    assert (True, True) == (found.cached, found.age < 10)


async def test_other_lookups_go_to_a_server(cached, servers, autojump_clock):
    """Sorting by distance and blocking queries need a server."""
    await cached.lookup(Lookup("web", near="n", max_age=60.0))
    await cached.lookup(Lookup("web", node_meta={"a": "b"}, max_age=60.0))
    await cached.lookup(Lookup("web", after=2, max_age=60.0))

    assert 3 == len(servers.lookups)
    assert set() == servers.followed


async def test_copies_are_bounded(nursery, servers, autojump_clock):
    """Their number and their idle time are limited."""
    cached = LookupCache(servers, nursery, Random(1), copies_max=20)
    for number in range(30):
        await cached.lookup(Lookup(f"s{number}", max_age=60.0))
    await trio.sleep(6)  # the polls that brought their requests have ended
    assert 20 == len(servers.followed)
    assert "s9" not in servers.followed

    await trio.sleep(IDLE_SECONDS)
    assert set() == servers.followed
    requests = len(servers.requests)
    await trio.sleep(1000)
    assert requests == len(servers.requests)


async def test_each_data_centre_has_its_own_copies(cached, servers, autojump_clock):
    """A service of the same name elsewhere is another one."""
    for _ in range(2):
        for datacenter in ("", "dc2"):
            await cached.lookup(Lookup("web", max_age=60.0, datacenter=datacenter))
            await trio.sleep(1)

    assert ["", "dc2"] == [one.datacenter for one in servers.lookups]
