"""Detects virtual time, in which a server must do without threads."""

import trio


def is_simulated() -> bool:
    """Return True with trio's `MockClock`, which would leap ahead while a thread works."""
    if not trio.lowlevel.in_trio_run():
        return False
    return hasattr(trio.lowlevel.current_clock(), "autojump_threshold")
