"""Identical subscriptions at an agent share one run, and so do their first lookups."""

from __future__ import annotations

import json
from collections.abc import Hashable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import pytest
import trio
from attrs import evolve
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from catalog import AccessConfig, Denied, Reply, Service
from catalog._calls.lookup_deltas import ReceivedLookups, SentLookups
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._cluster.rpc.serving import Serving
from catalog._cluster.rpc.shared_calls import SharedCalls
from catalog._registry.access.authorizer import Authorizer
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog._registry.services.values import View
from catalog.testing import open_cluster
from tests.catalog.cluster.rpc.sample_api import SampleApi, found, serve
from tests.catalog.cluster.rpc.test_instances import CALL, instance

POLICY = Policy(
    "00000000-0000-4000-8000-000000000011",
    "reader",
    json.dumps({f"{kind}_prefix": {"": {"policy": "read"}} for kind in ("node", "service")}),
)
TOKEN = Token("00000000-0000-4000-8000-000000000012", "user", policies=[POLICY.id])


class Callers:
    """Calls `SampleApi.get` at one agent, each time on a new connection."""

    def __init__(self, nursery, *, waits="", reads=""):
        self.api, self.serving, self.results = SampleApi(), Serving(Handshake("c", "a")), []
        self.serving.shared_calls = SharedCalls(nursery, lambda: True, waits=waits, reads=reads)
        self._nursery = nursery

    async def add(self):
        """Start a call that waits. Return a scope that closes its connection."""
        scope = await self._nursery.start(self._call)
        await wait_all_tasks_blocked()
        return scope

    async def release(self):
        self.api.released.set()
        await wait_all_tasks_blocked()

    async def _open_stream(self, _address):
        near, far = memory_stream_pair()
        self._nursery.start_soon(serve, self.serving, self.api, far)
        return near

    async def _call(self, task_status):
        async with trio.open_nursery() as own:
            connections = Connections(own, Handshake("c", "b"), open_stream=self._open_stream)
            task_status.started(own.cancel_scope)
            self.results.append(await connections.call(("10.0.0.1", 1), SampleApi.get, "held"))


async def test_a_shared_run_outlives_the_connection_that_began_it(nursery):
    callers = Callers(nursery, waits="SampleApi.get")
    first, *_ = [await callers.add() for _ in range(3)]
    first.cancel()
    await wait_all_tasks_blocked()
    await callers.release()

    assert callers.api.asked == ["held"]
    assert callers.results == [found("held")] * 2
    assert callers.serving.memory == 0


async def test_the_last_caller_cancels_a_shared_run(nursery):
    """A later call gets a new run."""
    callers = Callers(nursery, waits="SampleApi.get")
    for scope in [await callers.add() for _ in range(2)]:
        scope.cancel()
    await callers.api.cancelled.wait()
    assert callers.serving.memory == 0

    await callers.add()
    await callers.release()
    assert callers.results == [found("held")]


async def test_a_read_does_not_join_a_run_that_has_begun(nursery, monkeypatch):
    """Its result could lack a write that was acknowledged before the call."""
    monkeypatch.setattr(SharedCalls, "accepts", lambda *_, **__: True)
    callers = Callers(nursery, reads="SampleApi.get")
    for _ in range(2):
        await callers.add()
    await callers.release()

    assert callers.api.asked == ["held"] * 2
    assert callers.results == [found("held")] * 2


def test_connections_with_different_bases_get_their_own_deltas():
    rows = tuple(map(instance, "abc"))
    replies = [Reply(View(count, "web", rows[-count:]), count) for count in (1, 2, 3)]
    deltas: dict[Hashable, Any] = {}
    for base in replies[:2]:
        sent, received = SentLookups(), ReceivedLookups()
        received.decode(sent.encode(CALL, base, {}) or b"")
        assert received.decode(sent.encode(CALL, replies[2], deltas) or b"") == replies[2]


@pytest.fixture
async def cluster(autojump_clock):
    """One server with access control, and a service."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root")
    async with open_cluster(servers=1, clients=0, configure=partial(evolve, acl=acl)) as cluster:
        await trio.sleep(2)
        root = cluster.nodes["s1"].with_token("root")
        await root.do(Tokens.set_policy, POLICY)
        await root.do(Tokens.set_token, TOKEN)
        await root.register(Service("db", id="first"))
        yield cluster


@pytest.fixture
def checks(monkeypatch):
    """The names of the requests whose access an agent has checked, once for each run."""
    names, check = [], Authorizer.check

    def note(authorizer, request, *rest):
        names.append(request.name)
        check(authorizer, request, *rest)

    monkeypatch.setattr(Authorizer, "check", note)
    return names


async def subscribe(stack, cluster, token):
    client = await stack.enter_async_context(cluster.connect("s1", token=token))
    subscription = await stack.enter_async_context(client.subscribe("db"))
    await anext(subscription)
    await trio.sleep(1)
    return subscription


@pytest.mark.parametrize(("is_audited", "runs"), [(False, 1), (True, 4)])
async def test_identical_subscriptions_share_a_run_unless_decisions_are_logged(
    autojump_clock, cluster, checks, monkeypatch, is_audited, runs
):
    monkeypatch.setattr(Authorizer, "is_audited", is_audited)
    node, subscriptions = cluster.nodes["s1"], []
    async with AsyncExitStack() as stack:
        waiting = node.statistics().waiting
        for number in range(4):
            subscriptions.append(await subscribe(stack, cluster, TOKEN.secret))
            checks.clear()
            await node.with_token("root").register(Service("db", id=f"db-{number}"))
        await trio.sleep(1)

        assert checks.count("Subscribers.follow") == runs
        assert node.statistics().waiting == waiting + 4
        current = await node.with_token("root").lookup("db", healthy=False)
        assert all(it.view.instances == current.instances for it in subscriptions)


async def test_a_revocation_ends_all_subscriptions_of_its_token_and_no_other(
    autojump_clock, cluster
):
    root = cluster.nodes["s1"].with_token("root")
    async with AsyncExitStack() as stack:
        other, *revoked = [
            await subscribe(stack, cluster, token) for token in ("root", TOKEN.secret, TOKEN.secret)
        ]
        await root.do(Tokens.delete_token, TOKEN.accessor)
        await root.register(Service("db", id="secret"))
        with trio.fail_after(10):
            assert (await anext(other)).instance.service.id == "secret"
            for subscription in revoked:
                with pytest.raises(Denied):
                    await anext(subscription)


async def test_a_crowd_of_identical_lookups_shares_runs(autojump_clock, cluster, checks):
    """This happens when many programs subscribe at once."""
    views = []

    async def look_up():
        views.append(await client.lookup("db", healthy=False))

    async with cluster.connect("s1", token=TOKEN.secret) as client, trio.open_nursery() as nursery:
        for _ in range(200):
            nursery.start_soon(look_up)

    assert [len(view.instances) for view in views] == [1] * 200
    assert 0 < checks.count("Lookups.lookup") < 100
