"""All members agree on who has left."""

from __future__ import annotations

import pytest
import trio

from rumor import Health, Left, open_agent
from tests.rumor.trio.recording_cluster import open_cluster


async def test_a_second_process_with_the_same_name_leaves_only_for_itself(autojump_clock):
    """It was started by mistake, and is stopped in an orderly way."""
    async with open_cluster() as cluster:
        ann, bob, _ = await cluster.boot(3)
        async with open_agent(
            "m2", cluster="c", join=[ann.agent.address], open_port=cluster.network.open_port
        ) as rival:
            await trio.sleep(5)
            await rival.leave()
        await trio.sleep(5)

        assert ann.only(Left) == bob.only(Left) == []


@pytest.mark.parametrize("pause", [0, 40], ids=["before the failures", "after them"])
async def test_a_leave_during_a_partition_becomes_known_on_the_other_side(autojump_clock, pause):
    """The other side has already declared the member failed."""
    async with open_cluster() as cluster:
        *others, last = await cluster.boot(5)
        cluster.network.cut([member.agent.address for member in others[:2]])
        await trio.sleep(pause)
        await last.agent.leave()
        await cluster.kill(last)
        await trio.sleep(40)
        assert others[0].agent.members["m4"].health is Health.DEAD
        cluster.network.heal()
        await trio.sleep(20)

        assert [member.agent.members["m4"].health for member in others] == [Health.LEFT] * 4
