"""Streams a batch's responses in parts, so that a large or slow one does not delay the rest."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from quorum._calls import protocol
from quorum._objects.batch_format import BATCH_BYTES_MAX
from quorum._server.counters import CallMeter


class Answers:
    """The answers to one batch; see `protocol`."""

    def __init__(
        self, number: int, send: Callable[[bytes], Awaitable[None]], meter: CallMeter
    ) -> None:
        self._request_id = number
        self._send = send
        self._meter = meter
        self.clock = trio.lowlevel.current_clock().current_time
        self._started_at = self.clock()
        self.unsent: list[tuple[int, Any]] = []
        """The answers that are not sent yet, with their positions."""
        self._unsent_bytes = 0

    async def add(self, position: int, answer: bytes | Exception | None) -> None:
        """Add an answer. If it is too large for any message, its call gets that error."""
        plain = protocol.fields_of(answer) if isinstance(answer, Exception) else answer
        size = sum(map(len, plain)) if isinstance(plain, list) else len(plain or b"")
        if size > BATCH_BYTES_MAX:
            try:
                await self._send(
                    protocol.pack(self._request_id, protocol.PART, [(position, plain)])
                )
            except ValueError as error:
                await self.add(position, error)
                return
        else:
            if self._unsent_bytes + size > BATCH_BYTES_MAX:
                await self.flush()
            self.unsent.append((position, plain))
            self._unsent_bytes += size
        if answer is not protocol.RESEND_ALONE:
            failure = None if isinstance(answer, bytes) else answer
            self._meter.record(self.clock() - self._started_at, failure)

    def count_failure(self, calls: list[bytes], error: Exception) -> None:
        """Count an error of the whole batch for each of its calls."""
        for _ in filter(None, calls):
            self._meter.record(self.clock() - self._started_at, error)

    async def flush(self) -> None:
        """Send the answers so far."""
        if self.unsent:
            part = protocol.pack(self._request_id, protocol.PART, self.unsent)
            self.unsent = []
            self._unsent_bytes = 0
            await self._send(part)
