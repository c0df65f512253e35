"""The tasks of a connection handle each frame, whatever the others wait for."""

from __future__ import annotations

from random import Random

import pytest
import trio

from catalog.port.frames import Frame, Ping
from catalog.rpc.workers import SPARE_TASKS_MAX, Workers


@pytest.mark.parametrize("offset", range(5))
async def test_frames_start_in_order_and_without_delay(offset, run_seed, nursery, autojump_clock):
    """Cancelling one call affects no other call, and few tasks remain afterwards."""
    random = Random(run_seed + offset)
    sender, receiver = trio.open_memory_channel[list[Frame]](0)
    started, finished, cancelled, waiting = [], set(), set(), {}

    async def handle(frame, scope):
        started.append(frame.id)
        if waiting and random.random() < 0.2:
            cancelled.add(victim := random.choice(list(waiting)))
            waiting[victim].cancel()
        waiting[frame.id] = scope
        try:
            if random.random() < 0.5:
                await trio.sleep(random.choice((0, 1, 10)))
            finished.add(frame.id)
        finally:
            del waiting[frame.id]

    Workers(nursery, receiver.receive, handle).start()
    sent = 0
    for size in random.choices((1, 2, 33, 100), k=30):
        await sender.send([Ping(sent + number) for number in range(size)])
        sent += size
        await trio.sleep(0.5)
        assert list(range(sent)) == started
    await trio.sleep(20)

    assert set(started) <= finished | cancelled
    assert len(nursery.child_tasks) <= SPARE_TASKS_MAX + 1
