"""Waits for a socket by polling instead of sleeping, while messages follow each other quickly.

On a fast network, falling asleep and waking up take longer than handling a small message. Polling
avoids both. It yields to trio between two attempts, so other tasks, sockets and timers are served
as usual, but it keeps a core busy.

So a socket is polled only if its recent waits were short. Each short wait adds one to a score, and
each long wait subtracts `PENALTY`. An idle cluster or a slow network never reaches `SCORE_MIN`.
Without a free core, polling itself delays the peer. So each time that the score falls below
`SCORE_MIN`, the next attempt comes after a pause, which doubles until polling succeeds.
"""

from __future__ import annotations

import select
from time import perf_counter

import trio
from trio.lowlevel import cancel_shielded_checkpoint, checkpoint, wait_readable

POLL_SECONDS = 0.0005
"""The longest time of polling in one wait. A wait that takes longer is a long one."""

PENALTY = 16
"""The number of short waits that make up for a long one."""

SCORE_MIN = PENALTY
"""A socket is polled while its score is at least this."""

SCORE_MAX = 4 * PENALTY
"""The highest score. So polling stops after four long waits in a row at the latest."""

PAUSE_MAX = 512
"""The longest pause between two attempts to poll, as a number of waits."""


class Poller:
    """Waits for one socket, which must stay open during a wait."""

    def __init__(self, socket: trio.socket.SocketType) -> None:
        self._socket = socket
        self._score = 0
        self._pause = 0
        self._next_pause = PENALTY
        self._selector = select.poll()
        self._selector.register(socket, select.POLLIN)

    async def wait_readable(self) -> None:
        """Wait until the socket has data, or has ended. Cancellation may take `POLL_SECONDS`."""
        until = perf_counter() + POLL_SECONDS  # not trio's clock: a mock clock may stand still
        if self._score < SCORE_MIN:
            await wait_readable(self._socket)
        else:
            await checkpoint()
            while not self._selector.poll(0):
                if perf_counter() >= until:
                    await wait_readable(self._socket)
                    break
                await cancel_shielded_checkpoint()
        if self._pause:
            self._pause -= 1
        elif perf_counter() >= until:
            self._note_long_wait()
        elif self._score < SCORE_MAX:
            self._score += 1
        else:
            self._next_pause = PENALTY

    def _note_long_wait(self) -> None:
        has_polled = self._score >= SCORE_MIN
        self._score = max(self._score - PENALTY, 0)
        if has_polled and self._score < SCORE_MIN:
            self._pause = self._next_pause
            self._next_pause = min(2 * self._pause, PAUSE_MAX)
