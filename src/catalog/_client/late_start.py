"""The start of a client with a `cache_dir`, which need not reach an agent at first."""

from __future__ import annotations

from logging import WARNING
from typing import Final

import trio

from catalog._client.remote import RemoteAgent
from catalog._cluster.log import log_event
from catalog.errors import ProtocolError, QuorumError
from quorumkit._dialer.policy import BACKOFF_MAX, BACKOFF_MIN
from quorumkit._error_codes import ErrorCode, code_of
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.outage import Outage

START_SECONDS: Final = 0.5
"""How long `connect` waits for an agent before it continues in the background."""


async def start_now_or_later(remote: RemoteAgent) -> None:
    """Make the first connection, or keep trying in the background. Raise only a rejection."""
    try:
        with trio.move_on_after(START_SECONDS):
            await remote.start(wait=False)
            return
    except QuorumError as error:
        cause = error.__cause__
        if isinstance(cause, ProtocolError) and code_of(cause) != ErrorCode.NO_REPLY:
            raise
    remote.nursery.start_soon(_start_later, remote)


async def _start_later(remote: RemoteAgent) -> None:
    outage = Outage()
    for pause in pauses(BACKOFF_MIN, BACKOFF_MAX, remote.random):
        try:
            await remote.start(wait=False)
            break
        except QuorumError as error:
            if outage.failed(type(error.__cause__).__name__, trio.current_time()):
                text = "this program runs without the registry, and keeps trying: %(error)s"
                log_event(WARNING, "not_connected", text, error=str(error))
        await trio.sleep(pause)
    if outage.ended():
        log_event(WARNING, "connected_late", "this program has reached the registry")
