"""A registration that cannot be sent to the servers harms only itself."""

import pytest
import trio

from catalog import Service
from catalog._cluster.validation import evolve_unchecked
from catalog.testing import open_cluster


async def test_a_service_that_cannot_be_encoded_does_not_end_its_agent(autojump_clock):
    """It is refused and forgotten, even if no validator has noticed its fault."""
    async with open_cluster(servers=1, clients=0) as cluster:
        agent = await cluster.leader()
        with pytest.raises((TypeError, ValueError)):
            await agent.register(evolve_unchecked(Service("bad"), tags=("\ud800",)), keep=False)
        await trio.sleep(20)
        await agent.register(Service("web"))

        assert {"consul", "web"} == set(await agent.services())
