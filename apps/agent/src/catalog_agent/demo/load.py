"""The write load: writers with separate keys, and a ledger of acknowledged writes.

Each write has a unique key, so retries are harmless. A write counts as acknowledged when `put`
returns. After an error it is retried at the next agent, with the same key and value.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence

import trio
from attrs import define, field

import catalog

ATTEMPT_TIMEOUT_SECONDS = 8.0
"""After this timeout a writer tries another agent. Agents handle leader changes themselves."""
PAUSE_SECONDS = 0.01
"""The pause between two writes of a writer. It limits the load and the data to verify."""
RETRY_SECONDS = 0.05
WINDOW_SECONDS = 1.0
"""The window over which `Ledger.rate` is measured."""


def value_of(key: str) -> bytes:
    """Return the unique value for a key."""
    return hashlib.sha256(key.encode()).hexdigest().encode()


@define
class Ledger:
    """Records acknowledged writes and retries."""

    acknowledged: dict[str, bytes] = field(factory=dict)
    index: int = 0
    """The highest log index of an acknowledged write."""
    retries: int = 0
    """Attempts that ended in an error, and were made again."""
    _times: list[float] = field(factory=list)
    _waiting: list[tuple[float, trio.Event]] = field(factory=list)
    newest: float = 0.0
    """The time of the latest acknowledgement, in seconds of trio's clock."""

    def acknowledge(self, key: str, value: bytes, *, started_at: float, now: float) -> None:
        """Note that a write was acknowledged; `started_at` is when its last attempt started."""
        self.acknowledged[key] = value
        self._times.append(now)
        self.newest = now
        for after, event in self._waiting:
            if started_at >= after:
                event.set()

    def rate(self, now: float) -> float:
        """Return the recent rate of acknowledged writes per second."""
        self._times = [time for time in self._times if time > now - WINDOW_SECONDS]
        return len(self._times) / WINDOW_SECONDS

    async def wait_acknowledged(self, *, begun_after: float) -> float:
        """Wait for an acknowledged write whose attempt began after a moment; return when it came.

        A write already in flight proves nothing: its response may have been on the wire.
        """
        event = trio.Event()
        entry = (begun_after, event)
        self._waiting.append(entry)
        try:
            await event.wait()
        finally:
            self._waiting.remove(entry)
        return self.newest


@define
class Writer:
    """Writes one key after another until it is stopped."""

    name: str
    ledger: Ledger
    agents: Callable[[], Sequence[str]]
    """The addresses to write through: those of the agents that should be alive."""
    first: int
    """Which of them to begin with; the next one after an error."""
    stopping: bool = False
    stopped: trio.Event = field(factory=trio.Event)

    async def run(self) -> None:
        """Write until `stopping` is set; set `stopped` at the end."""
        turn = self.first
        number = 0
        while not self.stopping:
            addresses = self.agents()
            try:
                async with catalog.connect(addresses[turn % len(addresses)]) as client:
                    while not self.stopping:
                        await self._write(client, f"demo/{self.name}/{number:06}")
                        number += 1
                        await trio.sleep(PAUSE_SECONDS)
            except (catalog.QuorumError, OSError, trio.TooSlowError):
                self.ledger.retries += 1
                turn += 1
                await trio.sleep(RETRY_SECONDS)
        self.stopped.set()

    async def _write(self, client: catalog.Client, key: str) -> None:
        value = value_of(key)
        started_at = trio.current_time()
        with trio.fail_after(ATTEMPT_TIMEOUT_SECONDS):
            index = await client.put(key, value)
        self.ledger.index = max(self.ledger.index, index)
        self.ledger.acknowledge(key, value, started_at=started_at, now=trio.current_time())


def start_writers(
    nursery: trio.Nursery,
    names: Iterable[str],
    ledger: Ledger,
    agents: Callable[[], Sequence[str]],
) -> list[Writer]:
    """Start writers that share a ledger; each begins with another agent."""
    writers = [Writer(name, ledger, agents, first) for first, name in enumerate(names)]
    for writer in writers:
        nursery.start_soon(writer.run)
    return writers


async def stop_writers(writers: Sequence[Writer]) -> None:
    """Stop the writers after their current writes."""
    for writer in writers:
        writer.stopping = True
    for writer in writers:
        await writer.stopped.wait()
