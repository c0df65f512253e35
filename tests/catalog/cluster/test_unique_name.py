"""A machine is copied with its configuration, so two agents have one name."""

from __future__ import annotations

import pytest
import trio

from catalog import Service, StartError


@pytest.mark.long
async def test_an_agent_with_a_duplicate_name_stops(agents):
    """Its error names the address of the first one, whose services stay."""
    server = await agents.start_server("s", bootstrap_expect=1)
    first = await agents.start("edge", join=[server.address])
    await first.register(Service("web"))
    with pytest.raises(StartError, match=f"already runs at {first.address}"):
        async with agents.open("edge", join=[server.address]):
            pytest.fail("it has started")
    await trio.sleep(0.5)

    assert 1 == len((await server.lookup("web")).instances)


async def test_an_agent_may_come_back_at_another_address(agents):
    """Others still know the old one for a while."""
    server = await agents.start_server("s", bootstrap_expect=1)
    await agents.start("edge", join=[server.address])
    await agents.crash("edge")
    again = await agents.start("edge", join=[server.address])

    await again.register(Service("web"))
    assert 1 == len((await server.lookup("web", healthy=False)).instances)
