"""Subscribers get only what has changed, cost nothing while idle, and know how current they are."""

from __future__ import annotations

import json
from contextlib import suppress
from random import Random

import pytest
import trio
from attrs import evolve

import quorum
from catalog import AccessConfig, ChangeKind, Node, Service, Unavailable, View
from catalog._calls import lookup_deltas as deltas
from catalog._cluster.rpc import channel
from catalog._registry.keys.values import KeyChange
from catalog.errors import Indeterminate
from catalog.parts import Keys, Policy, Services, Tokens
from catalog.testing import open_cluster
from quorum.backup import recover
from tests.catalog.agent.access.conftest import ROOT, create

NODES = "abcd"


@pytest.fixture
def traffic(monkeypatch):
    """The sizes of all writes to the streams between programs, agents and servers."""
    sizes, send = [], trio.testing.MemorySendStream.send_all

    async def counted(stream, data):
        sizes.append(len(data))
        await send(stream, data)

    monkeypatch.setattr(trio.testing.MemorySendStream, "send_all", counted)
    return sizes


@pytest.fixture
def calls(monkeypatch):
    """The methods for subscribers that were called through an agent's port."""
    names, put = [], channel.FrameStream.put

    def noted(stream, frame):
        if frame.label.startswith(("Lookups.", "Subscribers.")):
            names.append(frame.label)
        put(stream, frame)

    monkeypatch.setattr(channel.FrameStream, "put", noted)
    return names


async def fill(server, count: int) -> None:
    """Register instances of `web`, and write keys, each with 500 bytes of its own."""
    await server.do(Services.register_node, Node("a", "10.0.0.1"))
    async with trio.open_nursery() as nursery:
        for number in range(count):
            service = Service("web", f"web-{number}", meta={"build": f"{number:0500}"})
            nursery.start_soon(server.do, Services.register_service, "a", service)
            nursery.start_soon(server.put, f"config/{number}", b"%0500d" % number)


async def test_a_change_sends_only_a_delta_and_an_idle_subscription_sends_nothing(
    autojump_clock, traffic, calls
):
    """This holds from the server to the agent, and on to the program. All rows have 25 kB."""
    async with open_cluster(servers=1) as cluster, cluster.connect("c1") as client:
        server = cluster.nodes["s1"]
        await fill(server, 50)
        async with client.subscribe("web") as web, client.subscribe_keys("config/") as config:
            await trio.sleep(2)
            traffic.clear()
            calls.clear()
            await trio.sleep(12)
            assert [] == calls
            assert all(
                subscription.connected and subscription.age < 5 for subscription in (web, config)
            )

            await server.do(Services.register_service, "a", Service("web", "web-7", port=1))
            await server.do(Services.deregister_service, "a", "web-8")
            await server.put("config/7", b"")
            await trio.sleep(1)
            assert (await server.lookup("web")).instances == web.view.instances
            assert await server.items("config/") == config.view
            assert max(traffic) < 2000


@pytest.mark.long
@pytest.mark.parametrize("fault", ["agent is cut off", "agent is silent", "agent has ended"])
async def test_the_reported_age_bounds_the_staleness(autojump_clock, monkeypatch, fault):
    """The subscription has been idle. A change may happen as soon as the fault has begun."""
    async with open_cluster(servers=1) as cluster, cluster.connect("c1") as client:
        await fill(cluster.nodes["s1"], 1)
        async with client.subscribe("web") as web:
            await trio.sleep(20)
            if fault == "agent is cut off":
                cluster.partition("c1")
            elif fault == "agent is silent":
                monkeypatch.setattr(channel.FrameStream, "put", lambda *_: None)
            else:
                await cluster.crash("c1")
                await cluster.crash("s1")
            began = trio.current_time()
            while (seconds := trio.current_time() - began) < 20:
                assert seconds <= web.age <= seconds + 5
                assert seconds < 11 or not web.connected
                await trio.sleep(0.25)


@pytest.mark.long
async def test_a_new_subscriber_without_a_quorum_gets_stale_state(autojump_clock):
    """It is marked as stale, and becomes current once there is a leader again."""
    async with open_cluster() as cluster:
        agent = cluster.nodes["c1"]
        await fill(agent, 1)
        await trio.sleep(1)
        for name in ("s1", "s2"):
            await cluster.crash(name)
        await trio.sleep(10)
        async with agent.subscribe("web") as web, agent.subscribe_keys("config/") as config:
            with trio.fail_after(5):
                await anext(web)
                await anext(config)
            assert (1, 1) == (len(web.view.instances), len(config.view))
            assert all(
                subscription.age >= 10 and not subscription.connected
                for subscription in (web, config)
            )
            await cluster.start("s1")
            await trio.sleep(15)
            assert all(
                subscription.age < 5 and subscription.connected for subscription in (web, config)
            )


def rules_for(nodes) -> dict[str, object]:
    read = {"policy": "read"}
    return {"service": {"web": read}, "key_prefix": {"": read}, "node": dict.fromkeys(nodes, read)}


class History:
    """Random changes, and faults. The node "a" keeps an instance, which all tokens may read."""

    def __init__(self, cluster, random: Random) -> None:
        self.cluster, self.random = cluster, random
        self.policies: list[str] = []
        self.root = cluster.nodes["c1"].with_token(ROOT)

    async def write(self) -> None:
        random, root = self.random, self.root
        for _ in range(5):
            node, name = random.choice(NODES), f"web-{random.randrange(4)}"
            if random.random() < 0.7:
                port = random.randrange(1, 4)
                await root.do(Services.register_service, node, Service("web", name, port=port))
                await root.put(f"config/{node}/{name}", b"%d" % port)
            else:
                await root.do(Services.deregister_service, node, name)
                await root.delete(f"config/{node}/{name}")

    async def permit(self) -> None:
        policy = self.random.choice(self.policies)
        rules = json.dumps(rules_for(["a", *self.random.sample(NODES[1:], 2)]))
        await self.root.do(Tokens.set_policy, Policy(policy, f"p-{policy}", rules))

    async def fail_over(self) -> None:
        name = self.random.choice(
            [server for server in self.cluster.nodes if server.startswith("s")]
        )
        await self.cluster.crash(name)
        with suppress(Unavailable, Indeterminate):
            await self.write()
        await self.cluster.start(name)

    async def restore(self) -> None:
        """Go on with one server that lacks the last writes."""
        cluster = self.cluster
        await cluster.settle()
        await cluster.crash("s1")
        await self.write()
        for name in ("s2", "s3"):
            await cluster.crash(name)
        storage = cluster._machines["s1"].disk.storage
        await recover(storage, quorum.lowlevel.Members(["s1"]), first_index=1 << 40)
        await cluster.start("s1")


async def build_cache(subscription, cache) -> None:
    """Keep a dict current from nothing but what the subscription yields."""
    async for update in subscription:
        if isinstance(update, View | tuple):
            cache.clear()
            cache.update({row.key: row for row in getattr(update, "instances", update)})
        elif isinstance(update, KeyChange) and update.entry is None:
            del cache[update.key]
        elif isinstance(update, KeyChange):
            cache[update.key] = update.entry
        elif update.kind is ChangeKind.REMOVED:
            del cache[update.instance.key]
        else:
            cache[update.instance.key] = update.instance


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
async def test_a_cache_built_from_deltas_equals_a_fresh_read(autojump_clock, monkeypatch, seed):
    """Through failovers, a restore and changed permissions, for tokens that share a connection."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT, agent=ROOT)
    monkeypatch.setattr(deltas, "INSTANCES_MAX", [1000, 30][seed % 2])
    async with (
        open_cluster(seed=seed, configure=lambda config: evolve(config, acl=acl)) as cluster,
        cluster.connect("c1") as client,
        trio.open_nursery() as nursery,
    ):
        await trio.sleep(3)
        history, caches = History(cluster, Random(seed)), []
        for node in NODES:
            await history.root.do(Services.register_node, Node(node, "10.0.0.1"))
        await history.root.do(Services.register_service, "a", Service("web"))
        for agent in (client, client, cluster.nodes["c1"]):
            token = await create(history.root, rules_for(NODES))
            history.policies += token.policies
            reader, instances, keys = agent.with_token(token.secret), {}, {}
            caches.append((reader, instances, keys))
            nursery.start_soon(build_cache, reader.subscribe("web"), instances)
            nursery.start_soon(build_cache, reader.subscribe_keys(), keys)
        steps = [history.write, history.permit, history.fail_over] * 3
        history.random.shuffle(steps)
        for step in (*steps, history.restore, history.write, history.permit):
            await step()
            await trio.sleep(30 if step == history.restore else 6)
            for reader, instances, keys in caches:
                fresh = (await reader.read(Services.lookup, "web")).value.instances
                assert repr(fresh) == repr(tuple(instances[key] for key in sorted(instances)))
                assert {row.key: row for row in (await reader.read(Keys.tree, "")).value} == keys
        nursery.cancel_scope.cancel()
