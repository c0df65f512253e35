"""The loop that renews a session or an ephemeral row.

A lease expires no sooner than one TTL after the servers received its last renewal.
The holder therefore counts from when it *sent* the last successful renewal (Chubby's
session lease; Burrows 2006, section 2.8).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import INFO
from typing import Final

import trio
from attrs import define

from catalog._log import log_event
from catalog.errors import CatalogError

RETRY_SHARE: Final = 1 / 20
"""The part of the time to live after which a failed renewal is repeated."""
PAUSE_SECONDS: Final = (0.05, 2.0)
"""The first and the longest pause between two attempts to get a lock or a row."""
RELEASE_SECONDS: Final = 2.0
"""The time that the end of a block waits for a release. Otherwise the lease expires."""
PAUSED: Final = "this process was paused or busy. A longer `ttl=` outlasts that"
"""The reason for a late renewal if no request has failed."""


@define
class Renewal:
    """Renews one lease."""

    _name: str
    _renew: Callable[[], Awaitable[object]]
    """Sends one renewal. Its result is false if the lease has ended."""
    _extend: Callable[[float], None]
    """Gets the time at which a successful renewal was sent."""
    _share: float
    """The part of the time to live after which the lease is renewed."""
    problem: str = PAUSED
    """Why the latest renewal has not succeeded."""

    async def run(self, ttl: float, sent: float) -> None:
        """Keep renewing a lease requested at `sent`, until the servers report that it is gone."""
        due, self.problem = sent + self._share * ttl, PAUSED
        while True:
            await trio.sleep_until(due)
            sent = trio.current_time()
            if self.problem == PAUSED:
                self.problem = "no leader has answered"
            try:
                if not await self._renew():
                    return
            except CatalogError as error:
                due, self.problem = trio.current_time() + RETRY_SHARE * ttl, str(error)
                text = "%(lease)s was not renewed: %(error)s"
                log_event(INFO, "not_renewed", text, lease=self._name, error=self.problem)
            else:
                due, self.problem = sent + self._share * ttl, PAUSED
                self._extend(sent)


async def release_soon(
    release: Callable[[], Awaitable[None]], nursery: trio.Nursery, patience: float = RELEASE_SECONDS
) -> None:
    """Release a lock or a row at the end of its block; if that takes long, in the background."""
    with trio.move_on_after(patience, shield=True):
        await release()
        return
    with suppress(RuntimeError):  # the client is closing, so the lease ends anyway
        nursery.start_soon(release)
