"""Sessions expire in a cluster, whose leader changes."""

from __future__ import annotations

import pytest
import trio

from catalog import Service
from catalog._registry.keys.part import Keys
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog.operator import Operator


async def held(agent, *, ttl):
    """Create a session that holds the key `lock`; return its id."""
    session = SessionRecord("s", agent.name, ttl=ttl, lock_delay=0.0, node_checks=())
    await agent.do(Sessions.create, session)
    await agent.do(Keys.acquire, "lock", b"", session.id)
    return session.id


async def holder(agent):
    """Return who holds the key `lock`."""
    found = await agent.get("lock")
    assert found is not None
    return found.session


@pytest.mark.long
async def test_a_session_ends_without_renewals(agents, eventually):
    """It lasts for its TTL, and renewals work at any agent and across leader changes."""
    servers = await agents.start_three()
    leader = await servers["s1"].wait_leader()
    client = await agents.start("c1", join=[servers["s2"].address])
    await client.register(Service("web"))
    session = await held(client, ttl=0.6)
    for _ in range(3):
        await trio.sleep(0.3)
        assert await client.do(Sessions.renew, session) is not None
    await client.call(
        Operator.transfer_leadership, next(name for name in servers if name != leader)
    )
    renewed = trio.current_time()
    assert await client.do(Sessions.renew, session) is not None
    assert session == await holder(client)

    async def is_released() -> bool:
        return bool(await holder(client) == "")

    await eventually(is_released)
    assert trio.current_time() - renewed >= 0.6
    assert await client.do(Sessions.renew, session) is None


async def test_a_session_without_ttl_lasts(agents):
    """Renewing it succeeds, and renewing an unknown session reports that."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    await agent.register(Service("web"))
    session = await held(agent, ttl=None)

    assert session == (await agent.do(Sessions.renew, session)).id
    assert await agent.do(Sessions.renew, "nobody") is None
