"""The futures on which tasks of trio sleep."""

from __future__ import annotations

import trio

from quorum._server.futures import Waiter


async def test_a_late_result_does_not_end_the_next_wait_of_its_task(autojump_clock):
    """The first wait was cancelled."""
    first, second = Waiter(), Waiter()
    with trio.move_on_after(1):
        await first.wait()
    token = trio.lowlevel.current_trio_token()
    token.run_sync_soon(first.settle, "late")
    token.run_sync_soon(second.settle, "own")
    assert await second.wait() == "own"
