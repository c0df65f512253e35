"""A timer that can be rescheduled while a task waits for it."""

from __future__ import annotations

from collections.abc import Callable

import trio
from trio.lowlevel import Abort, wait_task_rescheduled


class DeadlineTimer:
    """Calls a function at a deadline.

    Cancel scopes are most of the cost of an idle agent. So there is one for each time that the
    alarm rings, and it is touched only if the deadline really changes.
    """

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self._scope: trio.CancelScope | None = None

    def set(self, deadline: float) -> None:
        """Replace the deadline, in seconds of trio's clock."""
        if deadline != self.deadline:
            self.deadline = deadline
            if self._scope is not None:
                self._scope.deadline = deadline

    async def run(self, callback: Callable[[], None]) -> None:
        """Call `callback` at each deadline until cancelled; it must set the next one."""
        while True:
            with trio.CancelScope(deadline=self.deadline) as self._scope:
                await wait_task_rescheduled(_abort)
            self._scope = None
            callback()


def _abort(_raise_cancel: object) -> Abort:
    return Abort.SUCCEEDED
