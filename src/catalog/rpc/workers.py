"""The tasks that handle the frames of one connection (the Leader/Followers pattern).

The task that reads a frame also handles it, because heartbeats and stale reads never wait. If it
has to wait, another task continues with the next frame. Tasks are reused: starting one with its
cancel scope costs more than most requests do.
"""

from __future__ import annotations

import types
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, Final

import trio

from catalog.rpc.frames import Frame

FRAMES_PER_STEP: Final = 32
"""Frames that are handled before the tasks of other connections run."""
SPARE_TASKS_MAX: Final = 4
"""Idle tasks that a connection keeps."""


class Workers:
    """Starts to handle frames in order, and lets a frame that waits delay no other.

    Args:
        nursery: runs the tasks.
        receive: returns the next frames; one task at a time calls it.
        handle: takes a frame, and the scope that cancels this call until it returns.

    """

    def __init__(
        self,
        nursery: trio.Nursery,
        receive: Callable[[], Awaitable[list[Frame]]],
        handle: Callable[[Frame, trio.CancelScope], Coroutine[Any, Any, None]],
    ) -> None:
        self._nursery = nursery
        self._receive = receive
        self._handle = handle
        self._frames: deque[Frame] = deque()
        self._receiving = False
        self._spare = trio.lowlevel.ParkingLot()
        self._starting = 0
        """The number of tasks that will look for work in the next step."""

    def start(self) -> None:
        """Provide a task for each received frame, and one that receives more."""
        needed = min(len(self._frames) + (not self._receiving), FRAMES_PER_STEP)
        while self._starting < needed:
            self._starting += 1
            if not self._spare.unpark():
                self._nursery.start_soon(self._work, name="catalog.rpc.serving")

    async def _work(self) -> None:
        self._starting -= 1
        with trio.CancelScope() as scope:
            while not scope.cancel_called:
                if self._frames:
                    await _noting_suspension(
                        self._handle(self._frames.popleft(), scope), self.start
                    )
                    if self._frames and len(self._frames) % FRAMES_PER_STEP == 0:
                        await trio.lowlevel.checkpoint()
                elif not self._receiving:
                    self._receiving = True
                    self._frames += await self._receive()
                    self._receiving = False
                elif len(self._spare) < SPARE_TASKS_MAX:
                    await self._spare.park()
                    self._starting -= 1
                else:
                    return


@types.coroutine
def _noting_suspension(
    work: Coroutine[Any, Any, None], on_wait: Callable[[], None]
) -> Generator[Any, Any, None]:
    """Await `work`, and call `on_wait` before it first suspends."""
    try:
        to_trio = work.send(None)
        on_wait()
        while True:
            to_trio = work.send((yield to_trio))  # trio sends errors too; it never throws them
    except StopIteration:
        return
