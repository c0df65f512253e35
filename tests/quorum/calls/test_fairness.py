"""Many callers of one session share its throughput, and each keeps its own timeout."""

import pytest
import trio

from quorum import Config, Unavailable
from quorum._replica import replica as replica_module
from quorum.batteries import Counter
from quorum.errors import NotLeader
from quorum.lowlevel import open_session
from quorum.testing import open_cluster

ROUNDS = 4


@pytest.mark.long
@pytest.mark.parametrize(
    ("tasks", "window"), [pytest.param(1000, 1024, marks=pytest.mark.long), (200, 16)]
)
async def test_concurrent_first_callers_are_served_fairly(
    autojump_clock, monkeypatch, tasks, window
):
    """All have written before one has done so four times, even if the window is too small."""
    monkeypatch.setattr(replica_module, "WINDOW_MAX", window)
    done = [0] * tasks

    async def write(number):
        while done[number] < ROUNDS:
            await replica.do(Counter.add)
            done[number] += 1
        nursery.cancel_scope.cancel()

    async with open_cluster(Counter, config=Config.wan()) as cluster:
        replica = cluster.replicas[(await cluster.leader()).name]
        async with trio.open_nursery() as nursery:
            for number in range(tasks):
                nursery.start_soon(write, number)

    assert min(done) >= ROUNDS - 2


async def test_callers_that_wait_for_the_session_learn_why_it_failed(autojump_clock):
    """Each waits for its own timeout, whenever it has come."""
    waited = []

    async def refuse(_request):
        await trio.sleep(0.001)
        raise NotLeader(None, ("bob",))

    async def write(delay):
        await trio.sleep(delay)
        began = trio.current_time()
        with pytest.raises(Unavailable, match=r"no answer from bob.*Nothing was written"):
            await session.propose(b"")
        waited.append(trio.current_time() - began)

    async with open_session(refuse, timeout=5) as session, trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(write, number / 10)

    assert 4 <= min(waited) <= max(waited) <= 5.1  # virtual time
