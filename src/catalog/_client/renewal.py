"""The renewal and release logic shared by sessions and kept rows."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import INFO
from typing import Final, TypeAlias

import trio

from catalog._cluster.log import log_event
from catalog.errors import QuorumError
from quorumkit._tasks.leased import LeaseHolder

Renew: TypeAlias = Callable[[], Awaitable[object]]

RETRY_FRACTION: Final = 1 / 20
"""The fraction of the TTL after which a failed renewal is retried."""
PAUSE_SECONDS: Final = (0.05, 2.0)
"""The first and the longest pause between two attempts to get a lock or a row."""
RELEASE_SECONDS: Final = 2.0
"""The time that the end of a block waits for a release. Otherwise the lease expires."""
PAUSED_REASON: Final = "this process was paused or busy. A longer `ttl=` outlasts that"
"""The reason for a late renewal if no request has failed."""


def new_lease_holder(
    name: str, renew: Renew, sent: float, ttl: float, renew_share: float, *, safe_fraction: float
) -> LeaseHolder:
    """Return a holder that logs each failed renewal. The shares are fractions of `ttl`."""

    async def request() -> object:
        try:
            return await renew()
        except QuorumError as error:
            text = "%(lease)s was not renewed: %(error)s"
            log_event(INFO, "not_renewed", text, lease=name, error=str(error))
            raise

    period = renew_share * ttl
    trusted_for = safe_fraction * ttl
    retry_after = RETRY_FRACTION * ttl
    return LeaseHolder(request, sent, period, trusted_for, retry_after, (QuorumError,))


async def release_soon(
    release: Callable[[], Awaitable[None]],
    nursery: trio.Nursery,
    wait_seconds: float = RELEASE_SECONDS,
) -> None:
    """Release a lock or a row at the end of its block; if that takes long, in the background."""
    with trio.move_on_after(wait_seconds, shield=True):
        await release()
        return
    with suppress(RuntimeError):  # the client is closing, so the lease ends anyway
        nursery.start_soon(release)
