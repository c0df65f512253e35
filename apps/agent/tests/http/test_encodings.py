"""Responses are encoded once per change, and the cache never changes a response."""

from __future__ import annotations

import json
from random import Random
from unittest.mock import Mock

import httpx
import pytest
import trio

from catalog import AccessConfig, AgentConfig, KeyValue
from catalog_agent.http import encodings, health, to_json
from catalog_agent.http.app import build_app
from catalog_agent.http.encodings import Encodings
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import open_agent
from quorum import Config

PATHS = (
    "health/service/web",
    "health/service/web?passing",
    "health/service/web?tag=a&stale",
    "health/service/web?filter=Node.Node==n0",
    "health/checks/web?pretty",
    "health/state/any",
    "catalog/nodes",
    "catalog/service/web",
    "kv/k/?recurse",
    "kv/k/0",
)


def client(site: Site) -> httpx.AsyncClient:
    transport = httpx.ASGITransport(build_app(site))
    headers = {"X-Consul-Token": "root"}
    return httpx.AsyncClient(transport=transport, base_url="http://agent/v1/", headers=headers)


async def register(web, number: int, tag: str = "a", status: str = "passing") -> None:
    body = {
        "Node": f"n{number}",
        "Address": "10.0.0.1",
        "Service": {"Service": "web", "Tags": [tag]},
        "Check": {"Name": "up", "ServiceID": "web", "Status": status},
    }
    (await web.put("catalog/register", json=body)).raise_for_status()


async def test_a_change_encodes_only_the_changed_instance(agent, monkeypatch):
    encoded, bodies = [], set()

    def health_entry(instance):
        encoded.append(instance.node.name)
        return to_json.health_entry(instance)

    async def ask(index):
        bodies.add((await web.get(f"health/service/web?index={index}")).content)

    monkeypatch.setattr(health, "health_entry", health_entry)
    web = client(Site(agent, "n1", "dc1"))
    for number in range(10, 15):
        await register(web, number)
    index = (await web.get("health/service/web")).headers["X-Consul-Index"]
    encoded.clear()
    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(ask, index)
        await register(web, 12, "b")
    await ask(0)

    assert ["n12"] == encoded
    assert 1 == len(bodies)


def test_the_cache_is_limited_in_bytes(monkeypatch):
    """A value that was dropped is encoded again."""
    monkeypatch.setattr(encodings, "CACHE_BYTES_MAX", 10_000)
    cache = Encodings()
    items = [KeyValue(f"k{size}", bytes(size), 0, 1, 1) for size in range(0, 9000, 300)]
    for item in items * 2:
        assert to_json.key_value(item) == json.loads(cache.of(to_json.key_value, item))
        assert 0 < cache.size <= 10_000


async def test_concurrent_requests_share_one_encoding():
    """A long list is encoded in several steps, during which further requests arrive."""
    cache, calls = Encodings(), []

    async def make():
        calls.append(None)
        await trio.lowlevel.checkpoint()
        return b"[]"

    async with trio.open_nursery() as requests:
        for _ in range(5):
            requests.start_soon(cache.body, "key", make, make)

    assert 1 == len(calls)


class Changes:
    """Random changes of the registry, and of the permissions of the token `limited`."""

    def __init__(self, web: httpx.AsyncClient, random: Random) -> None:
        self.web, self.random = web, random
        self.limited = self.policy = ""
        self.snapshot = b""

    async def start(self) -> None:
        while (made := await self.web.put("acl/policy", json={"Name": "some"})).is_error:  # noqa: ASYNC110
            await trio.sleep(0.01)  # the management token does not exist yet
        self.policy = made.json()["ID"]
        token = await self.web.put("acl/token", json={"Policies": [{"Name": "some"}]})
        self.limited = token.json()["SecretID"]
        await self.permit()
        await self.save()

    async def register(self) -> None:
        pick = self.random.choice
        await register(self.web, pick((0, 2, 3)), pick("ab"), pick(("passing", "critical")))

    async def deregister(self) -> None:
        await self.web.put("catalog/deregister", json={"Node": f"n{self.random.choice((0, 2))}"})

    async def put(self) -> None:
        await self.web.put(f"kv/k/{self.random.randrange(2)}", content=self.random.randbytes(3))

    async def permit(self) -> None:
        read = {"policy": "read"}
        rules = {
            "service": {"web": read},
            "node": {f"n{self.random.choice((0, 2))}": read},
            "key": {f"k/{self.random.randrange(2)}": read},
        }
        body = {"Name": "some", "Rules": json.dumps(rules)}
        (await self.web.put(f"acl/policy/{self.policy}", json=body)).raise_for_status()

    async def save(self) -> None:
        self.snapshot = (await self.web.get("snapshot")).content

    async def restore(self) -> None:
        (await self.web.put("snapshot", content=self.snapshot)).raise_for_status()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
async def test_cached_responses_equal_uncached_ones(seed):
    """Responses match for each token, after any series of writes, policy changes and restores."""
    config = AgentConfig(
        "n1",
        server=True,
        bind="127.0.0.1:0",
        bootstrap_expect=1,
        raft=Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0),
        acl=AccessConfig(enabled=True, default_policy="deny", initial_management="root"),
    )
    random = Random(seed)
    async with open_agent(config) as agent:
        await agent.wait_leader()
        without = Site(agent, "n1", "dc1")
        cached, uncached = client(Site(agent, "n1", "dc1")), client(without)
        changes = Changes(cached, random)
        await changes.start()
        steps = ["register"] * 4 + ["deregister", "put", "put", "permit", "save", "restore"]
        for step in random.sample(steps * 3, len(steps) * 3):
            await getattr(changes, step)()
            for path in random.sample(PATHS, 5):
                for token in random.choices(("root", changes.limited, ""), k=3):
                    Encodings.__init__(without.encodings)
                    headers = {"X-Consul-Token": token}
                    got = await cached.get(path, headers=headers)
                    wanted = await uncached.get(path, headers=headers)
                    assert (wanted.status_code, wanted.text) == (got.status_code, got.text)


async def test_a_list_of_nodes_encodes_only_the_new_node(agent, monkeypatch):
    """The others keep their encodings."""
    web = client(Site(agent, "n1", "dc1"))
    await register(web, 10)
    await web.get("catalog/nodes")
    counted = Mock(wraps=to_json.node)
    monkeypatch.setattr("catalog_agent.http.catalog.node", counted)
    await register(web, 11)
    await web.get("catalog/nodes")

    assert {"n11"} == {call.args[0].name for call in counted.call_args_list} - {agent.name}
