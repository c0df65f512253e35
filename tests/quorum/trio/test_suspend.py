"""Trio's message to its scheduler is reused only if that changes nothing."""

from __future__ import annotations

from types import coroutine

import pytest
import trio

from quorum.trio.futures import Waiter
from quorum.trio.suspend import reusing_message


@pytest.mark.parametrize(
    ("message", "unwraps", "reused"),
    [(tuple, True, True), (tuple, False, False), (object, True, False), (list, True, False)],
)
def test_another_protocol_is_left_alone(message, unwraps, reused):
    """A later trio may use messages that differ or change, or send results as they are."""

    @coroutine
    def wait():
        reply = yield message()
        return reply.unwrap() if unwraps else reply

    assert (reusing_message(wait) is not wait) == reused


async def test_a_late_result_does_not_end_the_next_wait_of_its_task(autojump_clock):
    """The first wait was cancelled."""
    first, second = Waiter(), Waiter()
    with trio.move_on_after(1):
        await first.wait()
    token = trio.lowlevel.current_trio_token()
    token.run_sync_soon(first.settle, "late")
    token.run_sync_soon(second.settle, "own")
    assert await second.wait() == "own"
