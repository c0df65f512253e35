"""The library's model of permissions also judges the agent's requests, HTTP and DNS."""

from __future__ import annotations

import inspect
import re
from functools import partial
from typing import Any, ClassVar

import dns.asyncquery
import dns.message
import httpx
import pytest
from attrs import define

from apps.agent.tests.acl import cases
from catalog import Registry, connect
from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog_agent.dns.server import serve_dns
from catalog_agent.dns.token import for_dns
from catalog_agent.features.events import UserEvents
from catalog_agent.features.queries import (
    Queries,
)
from catalog_agent.http import disabled
from catalog_agent.http.app import ROUTES, build_app, pattern_of
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import AgentRegistry
from tests.catalog.agent.access.test_anonymous import parts_of
from tests.catalog.agent.access.test_model import Model, World, leaks, start

CALLS = [(call, needs) for needs, some in cases.CALLS.items() for call in some]
LINES = [
    (line.strip(), needs) for needs, lines in cases.ENDPOINTS.items() for line in lines.split(";")
]


@define
class AgentWorld(World):
    """A server with the agent's features, and a client for each of its ports."""

    CASES: ClassVar = [*World.CASES, *CALLS, *LINES]
    MARKS: ClassVar = World.MARKS | cases.MARKS
    DISRUPTIVE = World.DISRUPTIVE + cases.DISRUPTIVE

    http: httpx.AsyncClient
    dns_port: int

    async def fill(self) -> None:
        await super().fill()
        for query in cases.QUERIES:
            await self.agent.with_token("root").do(Queries.set, query)

    async def state(self) -> list[object]:
        queries = await self.agent.with_token("root").read(Queries.all)
        return [*await super().state(), queries.value]

    async def send(self, case: Any, secret: str) -> tuple[bool, str]:
        if isinstance(case, str):
            method, path, *body = case.split()
            content = "".join(body)
            headers = {"X-Consul-Token": secret}
            answer = await self.http.request(method, path, content=content, headers=headers)
            in_part = answer.status_code == 409 and "Permission denied" in answer.text
            return answer.status_code == 403 or in_part, answer.text
        return await super().send(case, secret)

    async def judge(self, model: Model, secret: str) -> list[str]:
        await self.fill()
        return await self.judge_dns(model, secret) + await super().judge(model, secret)

    async def judge_dns(self, model: Model, secret: str) -> list[str]:
        await self.agent.with_token("root").call(AgentTokens.set, AgentToken.DNS, secret)
        found = []
        for question, needs in cases.DNS.items():
            name, kind = question.split()
            query = dns.message.make_query(name, kind)
            answer = await dns.asyncquery.udp(query, "127.0.0.1", 30, self.dns_port)
            if bool(answer.answer) != model.permits(needs):
                found.append(f"{question} needs {needs!r}: {answer}")
            found += leaks(self.MARKS, model, question, str(answer))
        return found


@pytest.mark.long
@pytest.mark.parametrize("default", ["deny", "allow"])
async def test_all_requests_agree_with_the_model(agents, nursery, default):
    """The test uses the anonymous token, an unknown token and random tokens."""
    agent = await start(agents, default)
    await agent.with_token("root").call(UserEvents.fire, "ev", b"event-payload")
    address = await nursery.start(
        partial(serve_dns, datacenter="dc1"), for_dns(agent), "127.0.0.1:0"
    )
    app = httpx.ASGITransport(build_app(Site(agent, "n1", "dc1", default)))
    async with (
        connect(agent.address, AgentRegistry) as port,
        httpx.AsyncClient(transport=app, base_url="http://agent/v1/") as http,
    ):
        await AgentWorld(agent, port, http, address[1]).judge_tokens(default)


async def test_there_is_a_case_for_each_request_and_command(agent):
    """A new method that declares its needs, and each offered one, must be added to `cases`."""
    parts = set(dict(parts_of(AgentRegistry)).values()) - set(dict(parts_of(Registry)).values())
    methods = {
        method for part in parts for _, method in inspect.getmembers(part, inspect.isfunction)
    }
    declared = {method for method in methods if hasattr(method, "needs")}
    declared |= {offer.method for offer in agent.node.offers.by_name.values()}
    own = {method for method in declared if method.__module__.startswith("catalog_agent.")}
    assert own <= {call.method for call, _ in CALLS}


def test_there_is_a_case_for_each_endpoint():
    """A new one must be added to `cases`."""
    untried = {handler for handlers in ROUTES.values() for handler in handlers.values()}
    patterns = {re.compile(pattern_of(path)): handlers for path, handlers in ROUTES.items()}
    for method, path, *_ in (line.split() for line, _ in LINES):
        pattern = next(route for route in patterns if route.fullmatch(path.partition("?")[0]))
        untried.discard(patterns[pattern][method])
    assert {disabled.config, disabled.connect, disabled.peering} == untried
