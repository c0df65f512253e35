"""A user's call that is waiting for the core to complete it."""

from __future__ import annotations

import trio
from attrs import define, field

from rumor._errors import AgentClosed


@define
class PendingCall:
    """Waits for the number of members or seeds that answered."""

    _done: trio.Event = field(factory=trio.Event)
    _count: int | None = None

    def complete(self, count: int | None) -> None:
        """Complete the call; ``None`` means the agent was closed. Only the first result counts."""
        if not self._done.is_set():
            self._count = count
            self._done.set()

    async def wait(self) -> int:
        """Return the result, or raise :class:`~rumor.AgentClosed`."""
        await self._done.wait()
        if self._count is None:
            raise AgentClosed(
                "the agent was closed during the call, which may have had an effect; open a new one"
            )
        return self._count
