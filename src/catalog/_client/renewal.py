"""The renewal and release logic shared by sessions, kept rows and services without an agent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import INFO
from typing import Final, TypeAlias

import trio

from catalog._calls.servers import Servers
from catalog._cluster.log import log_event
from catalog._registry.access.values import ANONYMOUS
from catalog._registry.kept_rows import Holders
from catalog.errors import Denied, QuorumError
from quorumkit._tasks.leased import LeaseHolder

Renew: TypeAlias = Callable[[], Awaitable[object]]

RETRY_FRACTION: Final = 1 / 20
"""The fraction of the TTL after which a failed renewal is retried."""
PAUSE_SECONDS_MIN: Final = 0.05
"""The first pause between two attempts to get, watch or release a lock or a row."""
PAUSE_SECONDS_MAX: Final = 2.0
"""The longest such pause."""
RELEASE_SECONDS: Final = 2.0
"""How long a block waits on exit for its lease to be released."""
PAUSED_REASON: Final = "this process was paused or busy. A longer `ttl=` outlasts that"
"""The reason for a late renewal if no request has failed."""


def new_lease_holder(
    name: str,
    renew: Renew,
    *,
    sent_at: float,
    ttl: float,
    renew_fraction: float,
    safe_fraction: float,
) -> LeaseHolder:
    """Return the holder of a new lease, which logs and retries each failed renewal.

    Args:
        name: names the lease in the log.
        renew: sends one renewal. Its result is false if the servers have ended the lease.
        sent_at: the time from which the first TTL counts.
        ttl: the TTL in seconds.
        renew_fraction: the fraction of the TTL after which the lease is renewed.
        safe_fraction: the fraction of the TTL for which the holder relies on a renewal.

    """

    async def request() -> object:
        try:
            return await renew()
        except QuorumError as error:
            text = "%(lease)s was not renewed: %(error)s"
            log_event(INFO, "not_renewed", text, lease=name, error=str(error))
            raise

    period = renew_fraction * ttl
    trusted_for = safe_fraction * ttl
    retry_after = RETRY_FRACTION * ttl
    return LeaseHolder(request, sent_at, period, trusted_for, retry_after, (QuorumError,))


async def release_soon(
    release: Callable[[], Awaitable[None]],
    nursery: trio.Nursery,
    wait_seconds: float = RELEASE_SECONDS,
) -> None:
    """Run `release` at the end of a block, even if the block was cancelled.

    If it takes longer than `wait_seconds`, cancel it, and start it again in `nursery`.
    """
    with trio.move_on_after(wait_seconds, shield=True):
        await release()
        return
    with suppress(RuntimeError):  # the client is closing, so the lease ends anyway
        nursery.start_soon(release)


async def release_hold(servers: Servers, holder_id: str) -> None:
    """Release a block's hold. If the token is denied, try again with the anonymous token.

    The token may have expired, and the holder's ID is a secret that authorizes the release.
    """
    try:
        await servers.do(Holders.release, holder_id)
    except Denied:
        with suppress(Denied):  # the hold is already gone
            await servers.with_token(ANONYMOUS.secret).do(Holders.release, holder_id)
