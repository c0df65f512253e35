"""Waiting requests of the agent end with their permissions."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial

import httpx
import pytest
import trio
from attrs import evolve

from catalog import Denied
from catalog._registry.access.part import Tokens
from catalog.testing import open_cluster
from catalog_agent.features.events import UserEvents
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import AgentRegistry, add_features
from tests.catalog.agent.access.test_revocation import POLICY, REVOCATIONS, TOKEN


@pytest.fixture
async def root(autojump_clock, acl):
    """The catalog of a server, with the management token."""
    configure = partial(evolve, acl=acl)
    async with open_cluster(
        AgentRegistry, servers=1, clients=0, configure=configure, application=add_features
    ) as cluster:
        await trio.sleep(2)
        root = cluster.nodes["s1"].with_token("root")
        await root.do(Tokens.set_policy, POLICY)
        await root.do(Tokens.set_token, TOKEN)
        yield root


@REVOCATIONS
async def test_the_log_stream_closes_when_its_permission_is_revoked(
    autojump_clock, root, revocation, nursery
):
    """It has no line from after that."""

    async def revoke() -> None:
        await trio.sleep(1)
        logging.getLogger("catalog").warning("before")
        await trio.sleep(1)
        await root.do(*revocation)
        logging.getLogger("catalog").warning("s3cret")

    nursery.start_soon(revoke)
    transport = httpx.ASGITransport(build_app(Site(root, "s1", "dc1")))
    async with httpx.AsyncClient(transport=transport, headers={"X-Consul-Token": "user"}) as web:
        with trio.fail_after(30):
            text = (await web.get("http://agent/v1/agent/monitor")).text

    assert "before" in text
    assert "s3cret" not in text


@REVOCATIONS
async def test_a_wait_returns_no_event_after_a_revocation(
    autojump_clock, root, revocation, nursery
):
    """It fails, or its result is empty."""
    user = root.with_token(TOKEN.secret)

    async def revoke() -> None:
        await trio.sleep(1)
        await root.do(*revocation)
        await root.call(UserEvents.fire, "s3cret")

    index = (await user.call(UserEvents.list)).index
    nursery.start_soon(revoke)
    with suppress(Denied):
        assert () == (await user.call(UserEvents.list, after=index, wait=20.0)).events
