"""The rules for an instance, each with and without an agent.

`test_equal_routes` compares the routes in random histories. This file says which result is right.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from unittest.mock import patch

import pytest
import trio
from attrs import evolve

from catalog import NotRegistered, Service, Status, TtlCheck
from catalog.lowlevel import Registrar
from catalog.parts import KeptServices, Services, Weights
from catalog.testing import open_cluster
from quorumkit import background_tasks

WEB = Service("web", "web-1", "10.0.0.7", 80)
CHECKED = evolve(WEB, checks=[TtlCheck(10)])
BILLING = Service("billing", "billing-1", WEB.address, WEB.port)
ROUTES = {"agent": ["c1"], "servers": ["s1", "s1"]}
"""A list of servers means that there is no agent."""

pytestmark = pytest.mark.parametrize("route", ROUTES)


class Site:
    """Starts processes that use one route."""

    def __init__(self, cluster, nursery, route, operator):
        self.cluster, self.operator = cluster, operator
        self._nursery, self._route, self._process_ids = nursery, route, count(1)

    async def start(self, service):
        """Start a process with a block. Return its client, and a function that ends the block."""
        stopping, stopped = trio.Event(), trio.Event()

        async def run(task_status):
            async with self.cluster.connect(*ROUTES[self._route]) as client:
                async with client.registered(service):
                    task_status.started(client)
                    await stopping.wait()
                stopped.set()

        async def stop():
            stopping.set()
            await stopped.wait()

        with patch("os.getpid", return_value=next(self._process_ids)):
            return await self._nursery.start(run), stop

    async def kill(self, client, *, wait=11):
        client.nursery.cancel_scope.cancel()
        await trio.sleep(wait)

    async def healthy(self, name="web"):
        await trio.sleep(0.2)  # an agent writes a status after it has answered
        return [instance.service for instance in (await self.operator.lookup(name)).instances]

    async def list_overrides(self):
        if self._route == "agent":
            return list((await self.operator.call(Registrar.list_overrides)).values())
        return list((await self.operator.read(KeptServices.list_overrides)).values())


@asynccontextmanager
async def open_site(route):
    configure = lambda config: evolve(config, tuning=evolve(config.tuning, sync_interval=3.0))
    async with (
        open_cluster(servers=1, configure=configure) as cluster,
        cluster.connect(*ROUTES[route]) as operator,
        background_tasks() as nursery,
    ):
        yield Site(cluster, nursery, route, operator)


# Definitions.


async def test_an_update_inside_a_block_ends_with_the_block(autojump_clock, route):
    """It also outlasts a restart of the agent, which has no data directory."""
    heavy = evolve(WEB, weights=Weights(10, 1))
    async with open_site(route) as site:
        provider, stop = await site.start(WEB)
        await provider.register(heavy)
        await site.cluster.crash("c1")
        await site.cluster.start("c1")
        await trio.sleep(12)
        assert [heavy] == await site.healthy()
        await stop()
        assert () == (await site.operator.lookup("web", healthy=False)).instances


async def test_a_tools_definition_lasts_as_long_as_the_provider(autojump_clock, route):
    light = evolve(CHECKED, weights=Weights(5, 1))
    async with open_site(route) as site:
        provider, stop = await site.start(CHECKED)
        await site.operator.register(light)
        for _ in range(8):
            await provider.heartbeat(WEB.id)
            await trio.sleep(3)
            assert [light] == await site.healthy()
        await stop()
        assert [] == await site.healthy()


async def test_a_tools_definition_outlasts_the_silence_of_all_workers(autojump_clock, route):
    """The worker that has expired first returns first, and is no new provider."""
    light = evolve(CHECKED, weights=Weights(5, 1))
    async with open_site(route) as site:
        first, _ = await site.start(CHECKED)
        await trio.sleep(1)
        await site.start(CHECKED)
        await site.operator.register(light)
        await trio.sleep(15)
        await first.heartbeat(WEB.id)
        assert [light] == await site.healthy()


@pytest.mark.parametrize("first", ["old", "new"])
async def test_an_old_release_that_was_paused_does_not_replace_the_new_one(
    autojump_clock, route, first
):
    moved = evolve(CHECKED, port=81)
    async with open_site(route) as site:
        old, _ = await site.start(CHECKED)
        await trio.sleep(1)
        new, _ = await site.start(moved)
        await trio.sleep(15)
        for client in (old, new) if first == "old" else (new, old):
            await client.heartbeat(WEB.id)
        assert [moved] == await site.healthy()


@pytest.mark.parametrize("is_allowed", [True, False])
async def test_foreign_tags_last_only_with_enable_tag_override(autojump_clock, route, is_allowed):
    """They outlast a new worker and a restart, but not new tags of the provider."""
    standby = evolve(WEB, tags=["standby"], enable_tag_override=is_allowed)
    live = evolve(standby, tags=["live"])
    async with open_site(route) as site:
        first, _ = await site.start(standby)
        (instance,) = (await site.operator.lookup("web")).instances
        await site.operator.do(Services.register_service, instance.node.name, live)
        await trio.sleep(12)
        assert [live if is_allowed else standby] == await site.healthy()
        _, stop = await site.start(standby)
        await stop()
        await site.kill(first)
        last, _ = await site.start(standby)
        assert [live if is_allowed else standby] == await site.healthy()
        await last.register(newer := evolve(standby, tags=["v2"]))
        assert [newer] == await site.healthy()


# Status.


async def test_a_new_process_inherits_no_status(autojump_clock, route):
    """The killed one had a longer TTL, which an agent is still counting."""
    async with open_site(route) as site:
        old, _ = await site.start(evolve(WEB, checks=[TtlCheck(10 if route == "servers" else 60)]))
        await old.heartbeat(WEB.id)
        await site.kill(old)
        await site.start(CHECKED)
        assert [] == await site.healthy()


async def test_a_further_worker_does_not_change_the_status(autojump_clock, route):
    """Nor does the exit of the worker that has sent the heartbeat."""
    async with open_site(route) as site:
        old, stop = await site.start(CHECKED)
        await old.heartbeat(WEB.id)
        await site.start(CHECKED)
        await stop()
        assert [CHECKED] == await site.healthy()


async def test_only_a_heartbeat_restarts_a_ttl(autojump_clock, route):
    optimistic = evolve(WEB, checks=[TtlCheck(10, status=Status.PASSING)])
    async with open_site(route) as site:
        for _ in range(3):
            await site.operator.register(optimistic)
            await site.operator.maintain(WEB.id, enable=False)
            await trio.sleep(6)
        assert [] == await site.healthy()
        await site.operator.heartbeat(WEB.id)
        assert [optimistic] == await site.healthy()


async def test_a_block_without_checks_does_not_pass_anothers_check(autojump_clock, route):
    async with open_site(route) as site:
        await site.start(WEB)
        with pytest.raises(NotRegistered, match="no TTL check"):
            await site.operator.heartbeat(WEB.id)
        await site.start(CHECKED)
        await trio.sleep(8)
        assert [] == await site.healthy()


async def test_a_sidecar_can_bring_an_expired_instance_back(autojump_clock, route):
    async with open_site(route) as site:
        await site.start(CHECKED)
        await trio.sleep(30)
        await site.operator.heartbeat(WEB.id)
        assert [CHECKED] == await site.healthy()


# Addresses.


async def test_a_new_service_takes_the_address_of_a_dead_one(autojump_clock, route):
    """As after the restart of a whole site, nothing else shows yet that `web` has died."""
    patient = evolve(WEB, checks=[TtlCheck(600, status=Status.PASSING)])
    async with open_site(route) as site:
        await site.start(patient)
        await site.start(BILLING)
        await trio.sleep(15)
        assert ([], [BILLING]) == (await site.healthy(), await site.healthy("billing"))


async def test_services_behind_one_proxy_both_stay(autojump_clock, route):
    """Each has two workers, which displace the other service only at their start."""
    async with open_site(route) as site:
        for service in (WEB, WEB, BILLING, BILLING):
            await site.start(service)
        await trio.sleep(4)
        for _ in range(40):
            assert ([WEB], [BILLING]) == (await site.healthy(), await site.healthy("billing"))


async def test_a_service_that_could_not_return_is_not_displaced(autojump_clock, route):
    """It has neither a block nor heartbeats, like a static site behind the same proxy."""
    async with open_site(route) as site:
        await site.operator.register(WEB)
        await site.start(BILLING)
        assert [WEB] == await site.healthy()


async def test_one_process_may_serve_two_names_at_one_port(autojump_clock, route):
    async with open_site(route) as site:
        await site.operator.register(CHECKED)
        await site.operator.heartbeat(WEB.id)
        async with site.operator.registered(BILLING):
            assert [CHECKED] == await site.healthy()


# Operators.


async def test_draining_can_be_ended_although_a_definition_asks_for_it(autojump_clock, route):
    async with open_site(route) as site:
        await site.start(evolve(WEB, terminating=True))
        await site.operator.drain(WEB.id, terminating=False)
        assert [WEB] == await site.healthy()


async def test_only_a_new_definition_undoes_a_deregistration(autojump_clock, route):
    async with open_site(route) as site:
        provider, _ = await site.start(CHECKED)
        await site.operator.deregister(WEB.id)
        await trio.sleep(30)
        for call in (provider.heartbeat, provider.drain):
            with pytest.raises(NotRegistered):
                await call(WEB.id)
        await site.operator.register(CHECKED)
        await provider.heartbeat(WEB.id)
        assert [CHECKED] == await site.healthy()


@pytest.mark.parametrize("end", ["exits", "is killed"])
@pytest.mark.parametrize("remedy", ["maintain", "deregister"])
async def test_an_operator_can_list_and_clear_the_maintenance_of_an_absent_instance(
    autojump_clock, route, end, remedy
):
    """The next pod with the same address would otherwise inherit it."""
    async with open_site(route) as site:
        provider, stop = await site.start(WEB)
        await site.operator.maintain(WEB.id, reason="wrong prices")
        await (stop() if end == "exits" else site.kill(provider))
        (overrides,) = await site.list_overrides()
        assert ("web", "wrong prices") == (overrides.service_name, overrides.maintenance)
        if remedy == "maintain":
            await site.operator.maintain(WEB.id, enable=False)
        else:
            await site.operator.deregister(WEB.id)
        assert [] == await site.list_overrides()
        await site.start(WEB)
        assert [WEB] == await site.healthy()


@pytest.mark.parametrize("way", ["block", "register"])
async def test_a_provider_logs_what_it_inherits(autojump_clock, caplog, route, way):
    async with open_site(route) as site, AsyncExitStack() as stack:
        _, stop = await site.start(WEB)
        await site.operator.maintain(WEB.id, reason="wrong prices")
        await site.operator.drain(WEB.id)
        await stop()
        assert "gets no requests" not in caplog.text
        if way == "block":
            await stack.enter_async_context(site.operator.registered(WEB))
        else:
            await site.operator.register(WEB)
        assert "draining and in maintenance (wrong prices)" in caplog.text


async def test_maintenance_and_draining_belong_to_one_service_name(autojump_clock, route):
    """A token for one service must not be able to drain future instances of another."""
    async with open_site(route) as site:
        _, stop = await site.start(evolve(WEB, name="api"))
        await site.operator.maintain(WEB.id)
        await site.operator.drain(WEB.id)
        await stop()
        await site.start(WEB)
        assert [WEB] == await site.healthy()
