"""Failures, and waiting. Soak tests wait for conditions, so load only slows them down."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

TIMEOUT = 300.0
"""Seconds after which a condition counts as one that will never hold.

The longest wait is for a restarted server. It is ready only after the next comparison of the
replicas, which with 50,000 orders on a loaded computer can be minutes away.
"""

PAUSE_MIN = 0.05
PAUSE_MAX = 2.0


class Failure(Exception):
    """A promise is broken."""


class NotYet(Failure):
    """A condition does not hold now. `wait_until` tries again; anywhere else it is a failure."""


def wait_until(goal: str, attempt: Callable[[], T], timeout: float = TIMEOUT) -> T:
    """Repeat an attempt until it no longer raises `NotYet`, and return its result."""
    began = time.monotonic()
    while True:
        try:
            return attempt()
        except NotYet as reason:
            waited = time.monotonic() - began
            if waited > timeout:
                raise Failure(f"Waited {waited:.0f} s until {goal}, in vain. {reason}") from None
        # The pauses grow, because attempts take the processor from those that we wait for.
        time.sleep(min(PAUSE_MIN + waited / 5, PAUSE_MAX))
