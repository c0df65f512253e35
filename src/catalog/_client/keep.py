"""The client side of `keep`. The server side is in `catalog._registry.kept`.

A `keep` block treats its row as lost shortly before it can expire; see `quorumkit._tasks.leased`.
An exclusive block is then cancelled. Any other block keeps renewing, and rewrites the row if
needed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from logging import INFO, WARNING
from math import inf
from random import Random
from typing import Any, Final, Generic, TypeAlias, TypeVar
from uuid import uuid4

import trio
from attrs import evolve

import quorum
from catalog._client.relay import RelayClient
from catalog._client.renewal import (
    PAUSE_SECONDS,
    PAUSED_REASON,
    RELEASE_SECONDS,
    new_lease_holder,
    release_soon,
)
from catalog._cluster.log import log_event
from catalog._node.servers.servers import Servers
from catalog._registry.kept import NOT_HELD, Holder, Holders, RowHeld
from catalog.errors import (
    Denied,
    Indeterminate,
    QuorumError,
    Refused,
    RowLost,
    Unavailable,
)
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.leased import Leased
from quorumkit._tasks.nursery import background_task, background_tasks
from quorumkit._tasks.outage import Outage

Row = TypeVar("Row")

KeepCommand: TypeAlias = Callable[[Any, Row, Holder], object]
"""A command that passes a row and a holder to `KeptTable.hold`."""

RENEW_FRACTION: Final = 0.25
"""The fraction of its TTL after which a row is renewed."""
SAFE_FRACTION: Final = 0.9
"""The fraction of the TTL for which a holder relies on a renewal. The rest allows for clocks
that run at different speeds, and for the block to end."""
REMOVED_REASON: Final = "it has expired, or a command has removed it"
ENDED_REASON: Final = "its block or its connection has ended"


class KeptRow(Generic[Row]):
    """An ephemeral row held by this program, as yielded by `keep`."""

    def __init__(
        self,
        servers: Callable[[], Servers],
        command: KeepCommand[Row],
        row: Row,
        relay: RelayClient | None = None,
    ) -> None:
        self.key: str = ""
        self._relay = relay
        self._name = f"a row of {command.__qualname__}"
        self._servers, self._command, self._row = servers, command, row
        self._holder = Holder(uuid4().hex)
        self._start_lease(ttl=0.0, sent_at=-inf)
        self._block_ended = trio.Event()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of {self._command.__qualname__}>"

    def seconds_left(self) -> float:
        """Return how many seconds the row will last without another renewal."""
        return self._renewal.lease.seconds_left()

    @property
    def lost(self) -> str:
        """Why the row may currently be missing, or an empty string while it is held."""
        if self.seconds_left():
            return ""
        reason = (
            self._loss_reason
            or f"it was not renewed in time: {self._renewal.problem or PAUSED_REASON}"
        )
        return f"row {self.key!r} of {self._command.__qualname__} is not kept; {reason}"

    def check(self) -> None:
        """Raise `RowLost` if the row is `lost`. Threads must poll this in an exclusive block."""
        if lost := self.lost:
            raise RowLost(lost)

    async def wait_lost(self) -> None:
        """Wait until the row is permanently lost. Use this to keep an idle `keep` block open."""
        await self._block_ended.wait()

    async def put(self, row: Row) -> None:
        """Replace the row using the block's command. Raises the same errors as `do`.

        Raises:
            RowLost: the row is currently `lost` and was not changed.
            ValueError: the new row has a different key.

        """
        self.check()
        try:
            await self._write(row, is_new_hold=False)
        except Refused as refused:
            if refused.code != NOT_HELD:
                raise
            self._mark_lost(REMOVED_REASON)
            raise RowLost(self.lost) from None
        self._row = row

    @asynccontextmanager
    async def block(self, nursery: trio.Nursery, random: Random) -> AsyncIterator[KeptRow[Row]]:
        """Hold the row until the block exits; see `BaseCatalog.keep`."""
        try:
            await self._acquire(random)
            async with background_task(nursery, partial(self._keep_alive, random)):
                with self._renewal.guard(self) if isinstance(self, Leased) else nullcontext():
                    yield self
                if self._holder.exclusive:
                    self.check()
        finally:
            is_lost = self._holder.exclusive and bool(self.lost)
            self._mark_lost(ENDED_REASON)
            self._block_ended.set()
            # An exclusive block in another thread may still run, and nobody else must get the row
            # before its time is over.
            if not (isinstance(self, Leased) and self.is_used_elsewhere):
                await release_soon(self._release, nursery, 0 if is_lost else RELEASE_SECONDS)

    def _start_lease(self, ttl: float, sent_at: float) -> None:
        self._renewal = new_lease_holder(
            self._name, self._renew, sent_at, ttl, RENEW_FRACTION, safe_fraction=SAFE_FRACTION
        )
        if self._relay is not None:
            self._renewal.sleep_until_due = self._relay.sleep_until_due
        self._ttl, self._loss_reason = ttl, ""

    async def _renew(self) -> object:
        """Renew the hold in a fold, or else with the ordinary command."""
        token = self._servers().token or ""
        if self._relay and await self._relay.renew_hold(token, self._holder.id, self._ttl):
            return True
        return await self._change_hold(Holders.renew)

    def _mark_lost(self, reason: str) -> None:
        if self.seconds_left() or not self._holder.exclusive:  # a final loss keeps its first reason
            self._loss_reason = reason
        self._renewal.lose()

    async def _change_hold(self, command: Callable[[Holders, str], object]) -> object:
        """Renew or release the hold. With access control, this is denied once the hold is gone."""
        try:
            return await self._servers().do(command, self._holder.id)
        except Denied:
            if await self._servers().read(Holders.find, self._holder.id) is not None:
                raise
            return False

    async def _write(self, row: Row, *, is_new_hold: bool) -> None:
        self._holder = evolve(self._holder, attempt=self._holder.attempt + 1, begins=is_new_hold)
        await self._servers().do(self._command, row, self._holder)

    async def _keep_alive(self, random: Random) -> None:
        """Renew the row, and write it again whenever the servers have lost it."""
        try:
            while True:
                async with background_tasks() as nursery:
                    if self._holder.exclusive:
                        nursery.start_soon(self._watch_hold)
                    await self._renewal.run()
                self._mark_lost(REMOVED_REASON)
                if self._holder.exclusive:
                    return
                await self._reacquire(random)
        finally:
            self._mark_lost(ENDED_REASON)

    async def _watch_hold(self) -> None:
        """Learn as soon as a standby does that a restore or a command has removed the hold."""
        while True:
            with suppress(QuorumError):
                await self._wait_for_release(quorum.caller_of(self._holder.id))
                # The watch may be on a server that has not applied the acquisition yet.
                if await self._servers().read(Holders.find, self._holder.id) is None:
                    self._mark_lost(REMOVED_REASON)
                    return
            await trio.sleep(PAUSE_SECONDS[1])

    async def _reacquire(self, random: Random) -> None:
        outage = Outage()
        while True:
            if outage.failed(self._loss_reason, trio.current_time()):
                text = "%(reason)s. This program writes it again"
                log_event(WARNING, "row_lost", text, reason=self.lost)
            try:
                return await self._acquire(random)
            except (QuorumError, Refused) as error:  # a rule or a permission may change again
                self._loss_reason = str(error)
                await trio.sleep(RENEW_FRACTION * self._ttl)

    async def _acquire(self, random: Random) -> None:
        """Write the row, as soon as that is possible."""
        outage, pause = Outage(), pauses(*PAUSE_SECONDS, random)
        while True:
            sent_at, other_holder = trio.current_time(), ""
            try:
                if await self._try_acquire(sent_at):
                    if outage.ended():
                        log_event(WARNING, "row_held", "row %(key)r is held now", key=self.key)
                    return
                problem = "the servers answer slowly"
            except RowHeld as held:
                problem, other_holder = f"another process holds it ({held.detail})", held.rival
            except (Unavailable, Indeterminate) as error:
                problem = str(error)
            if outage.failed(problem, trio.current_time()):
                text = "waiting for %(row)s: %(reason)s"
                log_event(WARNING, "row_waits", text, row=self._name, reason=problem)
            await trio.sleep(next(pause))
            if other_holder:
                await self._wait_for_release(other_holder)

    async def _try_acquire(self, sent_at: float) -> bool:
        """Write the row and hold it; return false if too little of its first period is left."""
        await self._write(self._row, is_new_hold=True)
        hold = await self._servers().read(Holders.find, self._holder.id)
        seconds = trio.current_time() - sent_at
        if hold is None and seconds < PAUSE_SECONDS[1]:
            name = self._command.__qualname__
            raise Refused(f"the row is not there: {name} must pass it to `KeptTable.hold`")
        if hold is None or seconds > 2 * RENEW_FRACTION * hold.ttl:
            return False
        self.key = hold.key
        self._start_lease(hold.ttl, sent_at)
        return True

    async def _wait_for_release(self, fingerprint: str) -> None:
        """Wait without writing, so that the log does not fill."""
        with suppress(Unavailable):
            async for exists in self._servers().watch(Holders.exists, fingerprint):
                if not exists:
                    return

    async def _release(self) -> None:
        """Release the hold, retrying through outages so that the next holder need not wait."""
        while True:
            try:
                await self._change_hold(Holders.release)
            except (Unavailable, Indeterminate):
                await trio.sleep(PAUSE_SECONDS[1])
                continue
            except QuorumError as error:
                text = "row %(key)r stays until it expires: %(error)s"
                log_event(INFO, "row_not_released", text, key=self.key, error=str(error))
            return


class ExclusiveRow(Leased, KeptRow[Row]):
    """A row with one holder. Its loss is final, and cancels the block."""

    def __init__(
        self,
        servers: Callable[[], Servers],
        command: KeepCommand[Row],
        row: Row,
        relay: RelayClient | None = None,
    ) -> None:
        Leased.__init__(self, inf)
        KeptRow.__init__(self, servers, command, row, relay)
        self._holder = evolve(self._holder, exclusive=True)
