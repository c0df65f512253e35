"""A server with access control, whose default policy denies everything."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any
from uuid import uuid4

import pytest

from catalog import Catalog
from catalog._cluster.config.access import AccessConfig
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from quorum import Config

ROOT = "root"
QUICK = Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0)


@pytest.fixture
def acl() -> AccessConfig:
    """The settings; tests may replace them."""
    return AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT)


@pytest.fixture
async def agent(acl, agents):
    """A server that leads."""
    agent = await agents.start("n1", server=True, bootstrap_expect=1, raft=QUICK, acl=acl)
    await agent.wait_leader()
    return agent


async def create(catalog: Catalog, rules: object, secret: str = "", **settings: Any) -> Token:
    """Create a token with the rules given as JSON."""
    policy = Policy(str(uuid4()), f"p-{uuid4()}", json.dumps(rules))
    token = Token(str(uuid4()), secret or str(uuid4()), policies=[policy.id], **settings)
    await catalog.with_token(ROOT).do(Tokens.set_policy, policy)
    await catalog.with_token(ROOT).do(Tokens.set_token, token)
    return token


@pytest.fixture
def make_token() -> Callable[..., Awaitable[str]]:
    """Create a token as `create` does; return its secret."""

    async def make_token(agent: Catalog, rules: dict[str, object], **settings: Any) -> str:
        return (await create(agent, rules, **settings)).secret

    return make_token
