"""`examples/gpus.py` works on sockets with TLS, access control and two data centres at once."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from uuid import uuid4

import pytest
import trio

import rumor
from catalog import (
    AccessConfig,
    AgentConfig,
    Denied,
    TokenNotFound,
    Unavailable,
    connect,
    open_catalog,
)
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog.operator import Wan
from examples.gpus import Gpus, Worker

ACCESS = AccessConfig(
    enabled=True, default_policy="deny", initial_management="root", primary_datacenter="dc1"
)


async def test_a_user_with_a_token_claims_a_worker_in_another_data_centre(issue, eventually):
    """The request passes a client agent and both servers; the tokens are in the first centre."""
    async with AsyncExitStack() as stack:

        async def start(name, datacenter, **settings):
            role = f"{'server' if settings.get('server') else 'client'}.{datacenter}.catalog"
            settings |= {"bind": "127.0.0.1:0", "gossip": rumor.Config.local(), **issue(name, role)}
            config = AgentConfig(name, datacenter=datacenter, acl=ACCESS, **settings)
            return await stack.enter_async_context(open_catalog(config, Gpus()))

        async def has_both() -> bool:
            return all([len(await agent.call(Wan.datacenters)) == 2 for agent in (first, second)])

        async def has_copied_token() -> bool:
            """The second centre copies tokens in the background."""
            with suppress(TokenNotFound):
                await second.with_token("ml").read(Gpus.listed)
                return True
            return False

        server = {"server": True, "bootstrap_expect": 1, "bind_wan": "127.0.0.1:0"}
        server["gossip_wan"] = rumor.Config.local()
        first = await start("s1", "dc1", **server)
        second = await start("s2", "dc2", retry_join_wan=[first.address_wan], **server)
        agent = await start("c1", "dc1", join=[first.address])
        await eventually(has_both)
        policy = Policy(str(uuid4()), "gpus", '{"feature": {"gpus": {"policy": "write"}}}')
        root = first.with_token("root")
        await root.do(Tokens.set_policy, policy)
        await root.do(Tokens.set_token, Token(str(uuid4()), "ml", policies=["gpus"]))
        await eventually(has_copied_token)
        files = issue("user.dc1.catalog")
        tls = files["tls"]
        user = await stack.enter_async_context(connect(agent.address, Gpus, tls=tls))
        here, there = user.with_token("ml"), user.with_token("ml").at("dc2")

        await stack.enter_async_context(
            second.with_token("ml").keep(Gpus.offer, Worker("s2", "h100"))
        )
        free = there.watch(Gpus.free, "h100")
        assert await anext(free) == (Worker("s2", "h100"),)
        assert await there.do(Gpus.claim, "h100", "training") == Worker("s2", "h100", "training")

        with trio.fail_after(40):
            assert await anext(free) == ()
        assert await here.read(Gpus.listed) == ()
        for anonymous in (user, user.at("dc2")):
            with pytest.raises(Denied, match="'gpus:read'"):
                await anonymous.read(Gpus.listed)
            with pytest.raises(Denied, match="'gpus:write'"):
                await anonymous.do(Gpus.claim, "h100", "mining")
        with pytest.raises(Unavailable, match="requires TLS"):
            await stack.enter_async_context(connect(agent.address, Gpus))
