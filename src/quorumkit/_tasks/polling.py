"""Waits for a condition that has no event."""

from collections.abc import Callable

import trio


async def poll_until(condition: Callable[[], bool], *, seconds: float, interval: float) -> bool:
    """Check `condition` every `interval` seconds. Return False if it is false for `seconds`."""
    deadline = trio.current_time() + seconds
    while not condition():
        if trio.current_time() >= deadline:
            return False
        await trio.sleep(interval)
    return True
