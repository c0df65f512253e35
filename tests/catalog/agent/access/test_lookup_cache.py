"""A server reuses the reply to a lookup only where a new one would be indistinguishable."""

from __future__ import annotations

from logging import LogRecord
from queue import Queue

import pytest
import trio
from attrs import Factory, define, evolve

from catalog import Node, Registry, Reply, Service, View
from catalog._registry.access.audit import Audit
from catalog.errors import TokenNotFound, Unavailable
from catalog.lowlevel import Lookups
from catalog.parts import RegisterNode, RegisterService, Services, Tokens
from catalog.testing import open_cluster
from tests.catalog.agent.access.conftest import ROOT, create

INSTANCES = {"service_prefix": {"": {"policy": "read"}}, "node_prefix": {"": {"policy": "read"}}}


def look_up(agent, secret):
    return agent.with_token(secret).call(Lookups.lookup, "web")


async def wait_reused(agent, secret):
    with trio.fail_after(30):
        while await look_up(agent, secret) is not await look_up(agent, secret):  # noqa: ASYNC110
            await trio.sleep(0.01)  # lets virtual time pass


@pytest.fixture
async def token(agent):
    """A token whose lookup the server has cached."""
    steps = RegisterNode(Node("x", "10.0.0.1")), RegisterService("x", Service("web"))
    await agent.with_token(ROOT).transact(steps)
    token = await create(agent, INSTANCES, expires=agent.node.wall_clock() + 600)
    await wait_reused(agent, token.secret)
    return token


async def test_writes_and_revocations_take_effect_at_once(agent, token):
    """Any log entry invalidates the cached replies."""
    root = agent.with_token(ROOT)
    for _ in range(4):
        assert not (await look_up(agent, "")).value.instances
    await root.transact([RegisterService("x", Service("web", "second"))])
    assert len((await look_up(agent, token.secret)).value.instances) == 2
    await wait_reused(agent, token.secret)
    await root.do(Tokens.delete_token, token.accessor)
    with pytest.raises(TokenNotFound):
        await look_up(agent, token.secret)


async def test_the_token_expires_without_an_entry(agent, token, monkeypatch):
    """A cached reply does not outlive its token, even while the log is idle."""
    monkeypatch.setattr(agent.node.access._authorizer, "wall_clock", lambda: token.expires)
    with pytest.raises(TokenNotFound):
        await look_up(agent, token.secret)


async def test_an_audited_lookup_is_logged_and_resolves_its_token_once(
    autojump_clock, acl, monkeypatch
):
    """An audit log turns the cache off."""
    lines: Queue[LogRecord] = Queue()
    resolved, resolve = [], Tokens._bearer

    def counting(*args):
        resolved.append(args)
        return resolve(*args)

    async with open_cluster(servers=1, configure=lambda config: evolve(config, acl=acl)) as cluster:
        await wait_reused(server := cluster.nodes["s1"], ROOT)
        monkeypatch.setattr(server.node.access._authorizer, "_audit", Audit(lines))
        monkeypatch.setattr(Tokens, "_bearer", counting)
        for _ in range(3):
            await look_up(server, ROOT)
        assert len(resolved) == 3
    for request in ("Lookups.lookup", "Services.lookup"):
        assert sum(request in line.msg for line in lines.queue) == 3


async def test_a_cached_reply_needs_a_quorum(autojump_clock):
    """Reusing a reply keeps the lookup linearizable."""
    async with open_cluster(servers=2) as cluster:
        await wait_reused(server := cluster.nodes["s1"], "")
        await cluster.crash("s2")
        with pytest.raises(Unavailable):
            await look_up(server, "")


@define(slots=False)
class TimedServices(Services):
    def lookup(
        self, name: str, near: str = "", node_meta: tuple[tuple[str, str], ...] = ()
    ) -> Reply[View]:
        return super().lookup(f"{name}-{trio.current_time()}", near, node_meta)


@define
class TimedRegistry(Registry):
    services: TimedServices = Factory(TimedServices)


async def test_an_overridden_lookup_runs_every_time(autojump_clock):
    """A subclass's lookup may depend on more than the replicated state."""
    async with open_cluster(TimedRegistry, servers=1, clients=0) as cluster:
        names = set()
        for _ in range(10):
            await trio.sleep(0.1)
            names.add((await cluster.nodes["s1"].lookup("web")).name)
    assert len(names) == 10
