"""A server with access control, whose default policy denies everything."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any
from uuid import uuid4

import pytest

from catalog import Agent, AgentConfig, open_catalog
from catalog.config.access import AccessConfig
from catalog.features.acl.requests import ChangeAccess
from catalog.features.acl.tables import AccessTables, SetPolicy, SetToken
from catalog.registry.access.values import Policy, Token
from quorum import Config

ROOT = "root"


@pytest.fixture
def acl() -> AccessConfig:
    """The settings; tests may replace them."""
    return AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT)


@pytest.fixture
async def agent(acl, eventually, added_features):
    """A server that leads, and has its management token."""
    config = AgentConfig(
        "n1",
        server=True,
        bind="127.0.0.1:0",
        bootstrap_expect=1,
        raft=Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0),
        acl=acl,
    )
    async with open_catalog(config, *added_features) as agent:
        await agent.wait_leader()
        if acl.enabled and acl.initial_management:

            async def has_token() -> bool:
                table = AccessTables(agent.node.server.db)
                return table.by_secret(ROOT) is not None

            await eventually(has_token)
        yield agent


@pytest.fixture
def make_token() -> Callable[..., Awaitable[str]]:
    """Create a token with the rules given as JSON; return its secret."""

    async def make_token(agent: Agent, rules: dict[str, object], **settings: Any) -> str:
        policy = Policy(str(uuid4()), f"p-{uuid4()}", json.dumps(rules))
        token = Token(str(uuid4()), str(uuid4()), policies=[policy.id], **settings)
        for command in (SetPolicy(policy), SetToken(token)):
            assert (await agent.ask(ChangeAccess(command, acl_token=ROOT))).ok
        return token.secret

    return make_token
