"""The start of a client with a `cache_dir`: what an outage prevents is done in the background."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import WARNING
from typing import Final

import trio

from catalog._client.desired import OUTAGE_ERRORS
from catalog._client.remote import RemoteAgent
from catalog._cluster.log import log_event
from catalog.errors import ProtocolError, QuorumError
from quorumkit._dialer.policy import BACKOFF_MAX, BACKOFF_MIN
from quorumkit._error_codes import ErrorCode, code_of
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.outage import Outage

START_SECONDS: Final = 0.5
"""How long `connect` waits for an agent before it continues in the background."""


class LateStart:
    """Lets `connect`, `registered` and a shared `keep` enter their blocks during an outage."""

    def __init__(self, remote: RemoteAgent) -> None:
        self._remote = remote
        self._first_attempt_ended = trio.Event()
        self._error: QuorumError | None = None
        """Why the last attempt to connect has failed, or `None` if it has not."""

    async def connect(self) -> None:
        """Wait briefly for the first connection, and otherwise keep trying in the background.

        An error is raised only if an agent has rejected the handshake.
        """
        self._remote.nursery.start_soon(self._keep_connecting)
        with trio.move_on_after(START_SECONDS):
            await self._first_attempt_ended.wait()
        if self._error is not None and _is_rejection(self._error):
            raise self._error

    async def write_unless_outage(self, write: Callable[[], Awaitable[None]]) -> None:
        """Attempt a block's first write. In an outage, return normally: the block retries later."""
        await self._first_attempt_ended.wait()  # a slow link is not an outage
        is_connected = self._error is None
        if is_connected:
            with suppress(*OUTAGE_ERRORS):
                await write()

    async def _keep_connecting(self) -> None:
        """Retry the first connection until it succeeds."""
        outage = Outage()
        for pause in pauses(BACKOFF_MIN, BACKOFF_MAX, self._remote.random):
            try:
                await self._remote.start(wait=False, tries=1)
            except QuorumError as error:
                self._error = error
                _log_failed_attempt(outage, error)
            else:
                self._error = None
                break
            finally:
                self._first_attempt_ended.set()
            await trio.sleep(pause)
        has_recovered = outage.ended()
        if has_recovered:
            log_event(WARNING, "connected_late", "this program has reached the registry")


def _log_failed_attempt(outage: Outage, error: QuorumError) -> None:
    """Warn about a failed connection attempt. `outage` limits how often the warning repeats."""
    kind = type(error.__cause__).__name__
    should_log = outage.failed(kind, trio.current_time())
    if should_log:
        text = "this program runs without the registry, and keeps trying: %(error)s"
        log_event(WARNING, "not_connected", text, error=str(error))


def _is_rejection(error: QuorumError) -> bool:
    """Return whether an agent has refused the handshake, for example because of a wrong secret."""
    cause = error.__cause__
    return isinstance(cause, ProtocolError) and code_of(cause) != ErrorCode.NO_REPLY
