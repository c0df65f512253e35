"""The interval between anti-entropy syncs of an agent's registrations.

The rules are Consul's. With up to 128 agents the time is one to two intervals. Each doubling of the
cluster adds another interval to the longest time, so that server load grows more slowly than the
cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, log2
from typing import TYPE_CHECKING, Final

from quorumkit._tasks.backoff import pauses

if TYPE_CHECKING:
    from random import Random

FEW_AGENTS: Final = 128
"""Up to this number of agents, the sync interval does not grow with the cluster."""
RETRY_SECONDS: Final = (0.5, 15.0)
"""The first and the longest pause after an error, with few agents."""
SERVER_SECONDS: Final = 3.0
"""The longest time until a full sync after a server has joined, with few agents."""
OUTPUT_SECONDS: Final = 300.0
"""The average time between two full syncs that include the outputs of checks."""


def spread(agents: int) -> int:
    """Return the factor by which this number of agents lengthens the intervals."""
    if agents <= FEW_AGENTS:
        return 1
    doublings = ceil(log2(agents / FEW_AGENTS))
    return 1 + doublings


class SyncInterval:
    """Returns random times until the next full sync, in seconds."""

    def __init__(self, interval: float, random: Random, agents: Callable[[], int]) -> None:
        self._interval = interval
        self._random = random
        self._count_agents = agents
        """Returns the number of live agents."""
        self._retry_pauses = pauses(*RETRY_SECONDS, random)

    def next_full(self) -> float:
        """Return the time until the next full sync after a success, and reset the retry backoff."""
        self._retry_pauses = pauses(*RETRY_SECONDS, self._random)
        extra_intervals = spread(self._count_agents()) * self._random.random()
        return self._interval * (1.0 + extra_intervals)

    def next_outputs(self) -> float:
        """Return the time until the next full sync that includes outputs."""
        return OUTPUT_SECONDS * self._random.uniform(0.5, 1.5)

    def next_attempt(self) -> float:
        """Return the time until the next attempt after an error; it grows each time."""
        return next(self._retry_pauses) * spread(self._count_agents())

    def after_server(self) -> float:
        """Return the time until a full sync after a server has joined."""
        return SERVER_SECONDS * spread(self._count_agents()) * self._random.random()
