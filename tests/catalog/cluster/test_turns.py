"""Client work leaves time for Raft and gossip. The work here advances a virtual clock."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from catalog.lowlevel import take_turn


async def calls_per_iteration(clock: MockClock, seconds_per_call: float) -> int:
    """Return the most calls that delay another task in the second half of a burst."""
    count, served, most = 2000, 0, 0

    async def serve() -> None:
        nonlocal served
        await take_turn()
        clock.jump(seconds_per_call)
        served += 1

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(serve)
        while (before := served) < count:
            await trio.lowlevel.checkpoint()
            if before > count / 2:
                most = max(most, served - before)
    return most


async def test_rounds_are_short_only_while_the_process_is_slow(mock_clock):
    """With a tenth of a core, rounds of a fixed size kept the servers losing their leaders."""
    assert await calls_per_iteration(mock_clock, seconds_per_call=0.02) <= 16
    assert await calls_per_iteration(mock_clock, seconds_per_call=0.0001) >= 32
