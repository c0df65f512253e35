"""Turns: a limit on the work for clients between two looks at timers and sockets.

trio runs every task that is ready before it looks at timers and sockets again. If one change wakes
5,000 readers, then Raft and gossip wait for all of them, and the leader loses its followers. So
tasks that work for clients take turns. Raft and gossip take none, so they never wait in this line.
"""

from __future__ import annotations

from typing import Final

import trio

TURNS_PER_ROUND: Final = 32
"""Turns after which the event loop looks at timers and sockets."""


class Turns:
    """The turns of one event loop, given in the order of arrival."""

    def __init__(self) -> None:
        self._left = TURNS_PER_ROUND
        self._waiting = trio.lowlevel.ParkingLot()

    async def take(self) -> None:
        """See `take_turn`."""
        if self._left:
            self._use(1)
        else:
            await self._waiting.park()

    def _use(self, count: int) -> None:
        self._left -= count
        if not self._left:
            trio.lowlevel.current_trio_token().run_sync_soon(self._next_round)

    def _next_round(self) -> None:
        self._left = TURNS_PER_ROUND
        self._use(len(self._waiting.unpark(count=TURNS_PER_ROUND)))


_TURNS: Final = trio.lowlevel.RunVar[Turns]("turns")


async def take_turn() -> None:
    """Wait until the event loop has room for a step of work for a client: a millisecond or less.

    Call this after each wait that may end for many tasks at once. It returns at once while there is
    room, so it is not a trio checkpoint.
    """
    try:
        turns = _TURNS.get()
    except LookupError:
        _TURNS.set(turns := Turns())
    await turns.take()
