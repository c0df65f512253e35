"""Tests of the clocks on which all other tests run."""

from __future__ import annotations

import time

import pytest
import trio

from tests.clocks import GAP_SECONDS_MAX, PauseFreeClock


def test_the_test_clock_counts_sleep_and_work_but_not_process_pauses():
    """The loop sleeps for 0.05 s, works for 0.01 s, and is then paused for a minute."""
    clock = PauseFreeClock(iter([0.0, 0.0, 0.0, 0.05, 0.06, 60.0]).__next__)
    start = clock.current_time()
    clock.deadline_to_sleep_time(start + 0.05)

    times = [clock.current_time() - start for _ in range(3)]

    assert times == pytest.approx([0.05, 0.06, 0.06 + GAP_SECONDS_MAX])


async def test_async_tests_run_on_the_pause_free_clock():
    """A test needs no fixture to get this clock."""
    assert isinstance(trio.lowlevel.current_clock(), PauseFreeClock)


async def test_virtual_time_stands_still_while_a_thread_works(autojump_clock):
    """Otherwise a slow disk would let every timeout expire."""
    with trio.fail_after(1):
        await trio.to_thread.run_sync(time.sleep, 0.01)
    await trio.sleep(100)

    assert trio.current_time() == 100
