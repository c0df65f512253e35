"""The library's model of permissions also judges the agent's requests, HTTP and DNS."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, ClassVar

import dns.asyncquery
import dns.message
import httpx
import pytest
from attrs import define

from apps.agent.tests.acl import cases
from catalog import connect
from catalog.features.acl.requests import (
    AgentToken,
    SetAgentToken,
)
from catalog.node.feature import requests_of
from catalog.store.write import Write
from catalog_agent.dns.server import serve_dns
from catalog_agent.dns.token import for_dns
from catalog_agent.features.events.requests import FireEvent
from catalog_agent.features.queries.requests import Queries
from catalog_agent.http import disabled
from catalog_agent.http.app import ROUTES, build_app, pattern_of
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import FEATURES
from tests.catalog.features.acl.test_model import Model, World, cases_of, leaks, start

LINES = [
    (line.strip(), needs) for needs, lines in cases.ENDPOINTS.items() for line in lines.split(";")
]


@define
class AgentWorld(World):
    """A server with the agent's features, and a client for each of its ports."""

    CASES: ClassVar = [*World.CASES, *cases_of(cases), *LINES]
    DATA: ClassVar = [*World.DATA, *cases.DATA]
    MARKS: ClassVar = World.MARKS | cases.MARKS
    DISRUPTIVE = World.DISRUPTIVE + cases.DISRUPTIVE
    UNREPEATABLE = World.UNREPEATABLE + cases.UNREPEATABLE

    http: httpx.AsyncClient
    dns_port: int

    async def state(self) -> list[object]:
        return [*await super().state(), (await self.agent.ask(Queries(acl_token="root"))).value]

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
        await self.agent.ask(SetAgentToken(AgentToken.DNS, secret, acl_token="root"))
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
    await agent.ask(FireEvent("ev", b"event-payload", acl_token="root"))
    address = await nursery.start(
        partial(serve_dns, datacenter="dc1"), for_dns(agent), "127.0.0.1:0"
    )
    app = httpx.ASGITransport(build_app(Site(agent, "n1", "dc1", default)))
    async with (
        connect(agent.address) as port,
        httpx.AsyncClient(transport=app, base_url="http://agent/v1/") as http,
    ):
        await AgentWorld(agent, port, http, address[1]).judge_tokens(default)


def test_there_is_a_case_for_each_request_and_command():
    """A new one must be added to `cases`."""
    commands = {kind for one in FEATURES for kind in one.commands if not kind.internal}
    assert commands == {type(one) for some in cases.STEPS.values() for one in some}
    assert {Write, *requests_of((), FEATURES)} == {type(one) for one, _ in cases_of(cases)}


def test_there_is_a_case_for_each_endpoint():
    """A new one must be added to `cases`."""
    untried = {one for handlers in ROUTES.values() for one in handlers.values()}
    patterns = {re.compile(pattern_of(path)): handlers for path, handlers in ROUTES.items()}
    for method, path, *_ in (one.split() for one, _ in LINES):
        pattern = next(one for one in patterns if one.fullmatch(path.partition("?")[0]))
        untried.discard(patterns[pattern][method])
    assert {disabled.config, disabled.connect, disabled.peering} == untried
