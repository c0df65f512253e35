"""All members learn of failures in time, on the real driver in virtual time."""

from __future__ import annotations

from random import Random

import pytest
import trio

from rumor import Config, Failed, Restarted, Suspected
from rumor._config import Tuning
from tests.rumor.trio.recording_cluster import open_cluster

BY_PROBES = Config(crash_detection=False)


@pytest.mark.parametrize("survivors", [3, 29])
async def test_all_members_detect_crashes_within_a_second(autojump_clock, survivors):
    """Of 30 members one dies, or nearly all."""
    async with open_cluster() as cluster:
        members = await cluster.boot(30)
        await cluster.kill(*members[survivors:])
        await trio.sleep(1)

        assert {len(member.only(Failed)) for member in members[:survivors]} == {30 - survivors}


@pytest.mark.parametrize("survivors", [1, 3])
async def test_the_survivors_of_a_mass_failure_do_not_slow_down(autojump_clock, survivors):
    """Of 30 members nearly all die at once; one round of probes and one suspicion are enough."""
    async with open_cluster() as cluster:
        members = await cluster.boot(30, config=BY_PROBES)
        await cluster.kill(*members[survivors:])
        await trio.sleep(66)

        assert [30 - survivors] * survivors == [len(m.only(Failed)) for m in members[:survivors]]


@pytest.mark.long
async def test_all_members_report_a_crash_together(autojump_clock):
    """Two seconds after the first of 50 members has reported it, all have; ten times in a row."""
    async with open_cluster() as cluster:
        members = await cluster.boot(50)
        for crashes in range(1, 11):
            doomed = await cluster.start(49 + crashes, config=BY_PROBES)
            await trio.sleep(5)
            await cluster.kill(doomed)
            while all(len(member.only(Failed)) < crashes for member in members):  # noqa: ASYNC110
                await trio.sleep(0.1)
            await trio.sleep(2)

            assert [crashes] * 50 == [len(member.only(Failed)) for member in members]


@pytest.mark.parametrize("downtime", [0, 0.05, 0.3])
async def test_a_quick_restart_is_no_failure(autojump_clock, downtime):
    """The block exits without `leave`. Only a process that is gone is ever suspected."""
    async with open_cluster() as cluster:
        *members, last = await cluster.boot(5)
        gone = last.agent.members["m4"].run_id
        await cluster.kill(last)
        await trio.sleep(downtime)
        await cluster.start(4, random=Random(99))
        await trio.sleep(10)

        for member in members:
            assert (len(member.only(Restarted)), member.only(Failed)) == (1, [])
            assert all(event.member.run_id == gone for event in member.only(Suspected))


async def test_a_member_with_too_many_crash_monitors_is_not_accused(autojump_clock):
    """All six others monitor it, and it closes the streams that exceed its limit."""
    async with open_cluster() as cluster:
        members = await cluster.boot(6, config=BY_PROBES)
        await cluster.start(6, config=Config(tuning=Tuning(exchanges_max=2)))
        await trio.sleep(70)

        assert not any(member.only(Suspected) for member in members)
