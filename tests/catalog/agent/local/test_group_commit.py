"""Concurrent callers share writes; the clock is virtual."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from catalog._agent.local.group_commit import GroupCommit

WRITE_SECONDS = 0.008


class Store:
    """Writes a counter, and checks that no caller returns before its change is written."""

    def __init__(self) -> None:
        self.version = self.written = self.writes = self.failures = 0
        self.group = GroupCommit(self._write)

    async def _write(self) -> None:
        version = self.version
        await trio.sleep(WRITE_SECONDS)
        if self.failures:
            self.failures -= 1
            raise ConnectionError
        self.written, self.writes = version, self.writes + 1

    async def change(self, times: int = 1, pause: float = 0.001) -> None:
        for _ in range(times):
            await trio.sleep(pause)
            mine = self.version = self.version + 1
            await self.group.commit()
            assert mine <= self.written


async def test_a_single_caller_never_pauses(autojump_clock):
    """Its writes follow each other at once."""
    await Store().change(10, pause=0)

    assert pytest.approx(10 * WRITE_SECONDS) == trio.current_time()


async def test_busy_callers_share_their_writes(autojump_clock):
    """Without the pause they would take turns, and need 40 writes."""
    store = Store()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.change, 20, 0.001)
        nursery.start_soon(store.change, 20, 0.002)

    assert 21 == store.writes


@pytest.mark.parametrize(("failures", "timeout"), [(1, 1.0), (0, WRITE_SECONDS / 2)])
async def test_others_continue_if_the_writer_fails_or_is_cancelled(
    failures, timeout, autojump_clock
):
    """One of them writes for all."""
    store = Store()
    store.failures = failures
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(store.change)
        with suppress(ConnectionError), trio.move_on_after(timeout):
            await store.change(pause=0)

    assert (4, 1) == (store.written, store.writes)
