"""Turns: a limit on client work per iteration of the event loop.

trio runs every ready task before it polls timers and sockets again. If one change wakes 5,000
readers, Raft and gossip wait behind all of them, and the leader loses its followers. Tasks that
serve clients therefore take turns, while Raft and gossip bypass the queue.

Rounds shrink while they are slow, so that this also holds for a process that is short of CPU time.
"""

from __future__ import annotations

from typing import Final

import trio

TURNS_MIN = 4
"""The fewest turns in one round, after which the event loop looks at timers and sockets."""
TURNS_MAX = 32
"""The most turns in one round."""
SLOW_ROUND_SECONDS: Final = 0.05
"""A longer round halves the next one. Raft needs several rounds to answer a message."""


class Turns:
    """A queue in one event loop. Its turns are given in the order of arrival."""

    def __init__(self) -> None:
        self._remaining = self._round_size = TURNS_MAX
        self._waiters = trio.lowlevel.ParkingLot()

    async def take(self) -> None:
        """See `take_turn`."""
        if self._remaining:
            self._consume(1)
        else:
            await self._waiters.park()

    def wake_in_batches(self, tasks: trio.lowlevel.ParkingLot) -> None:
        """Put waiting tasks at the end of the line, and give out the turns that are left."""
        tasks.repark_all(self._waiters)
        self._consume(len(self._waiters.unpark(count=self._remaining)))

    def _consume(self, count: int) -> None:
        """Count turns. The next round is ordered early, so that a steady load rarely waits."""
        before, self._remaining = self._remaining, self._remaining - count
        if self._remaining <= self._round_size // 2 < before:
            trio.lowlevel.current_trio_token().run_sync_soon(self._next_round, trio.current_time())

    def _next_round(self, ordered_at: float) -> None:
        if trio.current_time() - ordered_at > SLOW_ROUND_SECONDS:
            self._round_size = max(TURNS_MIN, self._round_size // 2)
        else:
            self._round_size = min(TURNS_MAX, self._round_size + 1)
        self._remaining = self._round_size
        self._consume(len(self._waiters.unpark(count=self._remaining)))


_TURNS: Final = trio.lowlevel.RunVar[Turns]("turns")


def current_turns() -> Turns:
    """Return the turns of this event loop."""
    try:
        return _TURNS.get()
    except LookupError:
        _TURNS.set(turns := Turns())
        return turns


async def take_turn() -> None:
    """Wait until the event loop has room for up to a millisecond of client work.

    Call this after any wait that can wake many tasks at once. It returns immediately if there is
    room, so it is not a trio checkpoint.
    """
    await current_turns().take()
