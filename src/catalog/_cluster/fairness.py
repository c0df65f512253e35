"""Fair scheduling: a limit on the client work in each iteration of the event loop.

trio runs every ready task before it polls timers and sockets again. If one change wakes 5,000
readers, Raft and gossip wait behind all of them, and the leader loses its followers. Tasks that
serve clients therefore take turns, while Raft and gossip bypass the queue.

Turns are granted in *rounds*, between which the event loop polls. Rounds shrink while they are
slow, so that Raft also keeps up in a process that is short of CPU time.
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
        self._round_size = TURNS_MAX
        self._remaining = TURNS_MAX
        """The turns that are left in the current round."""
        self._waiters = trio.lowlevel.ParkingLot()

    async def take(self) -> None:
        """Take a turn, or wait for a later round if none is left; see `take_turn`."""
        if self._remaining:
            self._consume(1)
        else:
            await self._waiters.park()

    def wake_in_batches(self, tasks: trio.lowlevel.ParkingLot) -> None:
        """Move parked tasks to the end of this queue, so that each wakes in its turn."""
        tasks.repark_all(self._waiters)
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        """Give the remaining turns of this round to the tasks that have waited longest."""
        woken = self._waiters.unpark(count=self._remaining)
        self._consume(len(woken))

    def _consume(self, count: int) -> None:
        """Use up `count` turns of the current round.

        The next round is scheduled once half of the turns are used, so that tasks rarely have to
        wait under a steady load.
        """
        half = self._round_size // 2
        was_above_half = self._remaining > half
        self._remaining -= count
        if was_above_half and self._remaining <= half:
            token = trio.lowlevel.current_trio_token()
            token.run_sync_soon(self._next_round, trio.current_time())

    def _next_round(self, scheduled_at: float) -> None:
        """Begin a round, and adapt its size to the time that the event loop took to get here."""
        if trio.current_time() - scheduled_at > SLOW_ROUND_SECONDS:
            self._round_size = max(TURNS_MIN, self._round_size // 2)
        else:
            self._round_size = min(TURNS_MAX, self._round_size + 1)
        self._remaining = self._round_size
        self._wake_waiters()


_TURNS: Final = trio.lowlevel.RunVar[Turns]("turns")


def current_turns() -> Turns:
    """Return the turns of this event loop."""
    try:
        return _TURNS.get()
    except LookupError:
        turns = Turns()
        _TURNS.set(turns)
        return turns


async def take_turn() -> None:
    """Wait until the event loop has room for up to a millisecond of client work.

    Call this after any wait that can wake many tasks at once. It returns immediately if there is
    room, so it is not a trio checkpoint.
    """
    await current_turns().take()
