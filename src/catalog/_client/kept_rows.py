"""The client side of `keep`. The server side is in `catalog._registry.kept_rows`.

A `keep` block treats its row as lost shortly before it can expire; see `quorumkit._tasks.leased`.
An exclusive block is then cancelled. A shared block keeps renewing, and writes its newest row
whenever the servers may lack it; see `catalog._client.desired`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from logging import INFO, WARNING
from math import inf
from random import Random
from typing import Any, Final, Generic, TypeAlias, TypeVar
from uuid import uuid4

import trio
from attrs import evolve

import quorum
from catalog._calls.servers import Servers
from catalog._client.desired import OUTAGE_ERRORS, Desired
from catalog._client.late_start import LateStart
from catalog._client.relay import RelayClient
from catalog._client.renewal import (
    PAUSE_SECONDS_MAX,
    PAUSE_SECONDS_MIN,
    PAUSED_REASON,
    RELEASE_SECONDS,
    new_lease_holder,
    release_hold,
    release_soon,
)
from catalog._cluster.log import log_event
from catalog._registry.kept_rows import NOT_HELD, Holder, Holders, RowHeld, RowHold
from catalog.errors import Denied, QuorumError, Refused, RowLost, Unavailable
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.leased import Leased, LeaseHolder
from quorumkit._tasks.nursery import background_task, background_tasks

Row = TypeVar("Row")

KeepCommand: TypeAlias = Callable[[Any, Row, Holder], object]
"""A command that passes a row and a holder to `KeptTable.hold`."""

RENEW_FRACTION: Final = 0.25
"""The fraction of its TTL after which a row is renewed."""
SAFE_FRACTION: Final = 0.9
"""The fraction of the TTL for which a holder relies on a renewal. The rest allows for clocks
that run at different speeds, and for the block to end."""
FOLDED_TTL_SECONDS_MIN: Final = 10.0
"""A row with a shorter TTL is not renewed through the relay. A server needs 3 s to notice that it
is isolated, so the row could expire while that server holds its renewal back."""
SLOW_WRITE_FRACTION: Final = 2 * RENEW_FRACTION
"""A write that takes longer than this fraction of the row's TTL is repeated."""
PROMPT_WRITE_SECONDS: Final = 2.0
"""A hold that is missing this soon after its write has not expired: the command never took it."""
REMOVED_REASON: Final = "it has expired, or a command has removed it"
ENDED_REASON: Final = "its block or its connection has ended"
TRANSIENT_ERRORS: Final = (RowHeld, *OUTAGE_ERRORS)
"""After these errors, the same row may be accepted later."""


class KeptRow(Generic[Row]):
    """An ephemeral row held by this program, as yielded by `keep`."""

    def __init__(
        self,
        servers: Callable[[], Servers],
        command: KeepCommand[Row],
        row: Row,
        random: Random,
        relay: RelayClient | None,
    ) -> None:
        self.key: str = ""
        """The key of the row in its table; empty until the row is first written."""
        self._name = f"a row of {command.__qualname__}"
        self._servers = servers
        self._command = command
        self._relay = relay
        """`None` if the agent runs in this process, or the row is in another data centre."""
        self._new_pauses = partial(pauses, PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX, random)
        self._desired = Desired(
            self._name,
            row,
            self._write,
            self._new_pauses,
            transient=TRANSIENT_ERRORS,
            before_retry=self._wait_for_rival,
        )

        self._holder = Holder(uuid4().hex)
        self._has_hold = trio.Event()
        """Set from the acquisition of a hold until the servers say that it is gone."""
        self._renewal = self._new_renewal(ttl=0.0, sent_at=-inf)
        """Renews the current hold. Until the first write, its lease has already expired."""
        self._rival: str | None = None
        """The fingerprint of the hold that has made the last attempt fail, if any."""
        self._final_reason: str | None = None
        """Why the row is permanently lost, if it is."""
        self._block_ended = trio.Event()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of {self._command.__qualname__}>"

    def seconds_left(self) -> float:
        """Return how many seconds the row will last without another renewal."""
        return self._renewal.lease.seconds_left()

    @property
    def lost(self) -> str:
        """Why the row may currently be missing, or an empty string while it is held."""
        if self.seconds_left() > 0:
            return ""
        name = f"row {self.key!r} of {self._command.__qualname__}" if self.key else self._name
        return f"{name} is not kept; {self._explain_loss()}"

    def _explain_loss(self) -> str:
        """Return why the row's lease has run out."""
        if self._final_reason is not None:
            return self._final_reason
        if self._has_hold.is_set():
            cause = self._renewal.problem or PAUSED_REASON
            return f"it was not renewed in time: {cause}"
        return self._desired.problem

    def check(self) -> None:
        """Raise `RowLost` if the row is `lost`. Threads must poll this in an exclusive block."""
        if lost := self.lost:
            raise RowLost(lost)

    async def wait_lost(self) -> None:
        """Wait until the row is permanently lost. Use this to keep an idle `keep` block open."""
        await self._block_ended.wait()

    async def put(self, row: Row) -> bool:
        """Replace the row using the block's command, and return whether the row is stored.

        In an outage, or while the row is `lost`, a shared block returns false, and writes its
        newest row as soon as it can. If the command refuses the row then, that is logged, and the
        former row stays. An exclusive block raises the errors of `do` instead, and never retries.

        Raises:
            Refused: the command refused the row.
            RowLost: the block has ended, or it is exclusive and its row is `lost`.
            ValueError: the new row has a different key.

        """
        if self._is_permanently_lost:
            raise RowLost(self.lost)
        has_expired_unnoticed = bool(self.lost) and not self._desired.has_problem
        if has_expired_unnoticed:
            self._desired.mark_in_doubt(self.lost)
        if self._desired.has_problem:  # leave the write to the retry loop, rather than wait for it
            self._desired.defer(row)
            await trio.lowlevel.checkpoint()
            return False
        try:
            await self._desired.update(row)
        except TRANSIENT_ERRORS:
            return False
        return True

    @asynccontextmanager
    async def block(
        self, nursery: trio.Nursery, late_start: LateStart | None, /
    ) -> AsyncIterator[KeptRow[Row]]:
        """Hold the row until the block exits; see `BaseCatalog.keep`."""
        try:
            if late_start is None:
                await self._desired.settle(retry_on=TRANSIENT_ERRORS)
            else:
                first_write = partial(self._desired.settle, retry_on=(RowHeld,))
                await late_start.write_unless_outage(first_write)
            async with background_task(nursery, self._keep_alive):
                yield self
        finally:
            self._end(ENDED_REASON)
            self._block_ended.set()
            await release_soon(self._release, nursery)

    @property
    def _is_permanently_lost(self) -> bool:
        """True once `_end` has recorded why the row will never be written again."""
        return self._final_reason is not None

    def _new_renewal(self, *, ttl: float, sent_at: float) -> LeaseHolder:
        """Return the renewal loop of a hold that was requested at `sent_at`."""
        relay = self._relay if ttl >= FOLDED_TTL_SECONDS_MIN else None
        renewal = new_lease_holder(
            self._name,
            partial(self._renew, relay, ttl),
            sent_at=sent_at,
            ttl=ttl,
            renew_fraction=RENEW_FRACTION,
            safe_fraction=SAFE_FRACTION,
        )
        if relay is not None:
            renewal.sleep_until_due = relay.sleep_until_due
        return renewal

    async def _renew(self, relay: RelayClient | None, ttl: float) -> bool:
        """Renew the hold, through `relay` if there is one. Return false if the hold is gone."""
        if relay is not None:
            token = self._servers().token or ""
            is_renewed = await relay.renew(token, self._holder.id, ttl)
            if is_renewed:
                return True
        try:
            return await self._servers().do(Holders.renew, self._holder.id)
        except Denied:  # access control also denies the renewal of a hold that is gone
            hold = await self._find_hold()
            if hold is not None:
                raise
            return False

    def _end(self, reason: str) -> None:
        """Mark the row as permanently lost."""
        # If an exclusive row has already expired, `lost` must keep giving that as the reason.
        is_lost_by_expiry = self._holder.exclusive and self.seconds_left() == 0
        if not is_lost_by_expiry:
            self._final_reason = reason
        self._renewal.lose()

    def _note_removal(self) -> None:
        """Record that the servers no longer have this block's hold, and schedule a rewrite."""
        self._has_hold = trio.Event()
        self._renewal.lose()
        self._desired.mark_in_doubt(REMOVED_REASON)
        log_event(WARNING, "row_lost", "%(reason)s. This program writes it again", reason=self.lost)

    async def _find_hold(self) -> RowHold | None:
        """Return this block's hold as the servers have it, or `None` if they have none."""
        return await self._servers().read(Holders.find, self._holder.id)

    async def _keep_alive(self) -> None:
        """Renew each hold, and write the row whenever the servers may lack it."""
        try:
            async with background_tasks() as nursery:
                nursery.start_soon(self._desired.run)
                await self._renew_each_hold()
        finally:
            self._end(ENDED_REASON)

    async def _renew_each_hold(self) -> None:
        """Renew the current hold, and each one that replaces it, until the row is lost for good."""
        while True:
            await self._has_hold.wait()
            event_before_renewal = self._has_hold
            await self._renewal.run()
            if self._is_permanently_lost:
                return
            # A write may have noticed the removal first, in which case it has replaced the event.
            is_removal_noted = self._has_hold is not event_before_renewal
            if not is_removal_noted:
                self._note_removal()

    async def _write(self, row: Row, /, *, is_update: bool) -> None:
        """Change the row if this block holds it, or else acquire a hold.

        This is the `Write` of `_desired`. It raises `Unavailable` if the hold turns out to be gone,
        so that the next attempt acquires a new one.
        """
        if is_update and self._desired.has_problem:
            # An earlier write failed while this update waited for its turn, so leave it to a retry.
            raise Unavailable(self._desired.problem)
        if not self._has_hold.is_set():
            await self._acquire(row)
            return
        is_changed = await self._change(row)
        if not is_changed:
            raise Unavailable(REMOVED_REASON)

    async def _change(self, row: Row) -> bool:
        """Update the row. If the hold is gone, record its removal and return false."""
        try:
            await self._send(row, is_new_hold=False)
        except Refused as refused:
            if refused.code != NOT_HELD:
                raise
            is_loss_known = not self._has_hold.is_set() or self._is_permanently_lost
            if not is_loss_known:
                self._note_removal()
            return False
        return True

    async def _acquire(self, row: Row) -> None:
        """Write the row with a new hold, and prepare its renewal.

        Raises:
            RowHeld: another block's hold is in the way.
            Refused: the command refused the row, or did not pass it to `KeptTable.hold`.
            Unavailable: the write took so long that too little of the TTL is left.

        """
        sent_at = trio.current_time()
        try:
            await self._send(row, is_new_hold=True)
        except RowHeld as held:
            self._rival = held.rival
            raise
        hold = await self._find_hold()
        elapsed = trio.current_time() - sent_at
        was_never_held = hold is None and elapsed < PROMPT_WRITE_SECONDS
        if was_never_held:
            name = self._command.__qualname__
            raise Refused(f"the row is not there: {name} must pass it to `KeptTable.hold`")
        # The write was so slow that the hold has already expired, or may expire before its renewal.
        if hold is None or elapsed > SLOW_WRITE_FRACTION * hold.ttl:
            raise Unavailable("the servers answer slowly")
        self.key = hold.key
        self._renewal = self._new_renewal(ttl=hold.ttl, sent_at=sent_at)
        self._has_hold.set()

    async def _send(self, row: Row, *, is_new_hold: bool) -> None:
        """Send the block's command as a new attempt, which supersedes any delayed one."""
        attempt = self._holder.attempt + 1
        self._holder = evolve(self._holder, attempt=attempt, begins=is_new_hold)
        await self._servers().do(self._command, row, self._holder)

    async def _wait_for_rival(self) -> None:
        """If the last attempt failed because of another block's hold, wait until it is gone."""
        rival = self._rival
        if rival is not None:
            self._rival = None
            with suppress(QuorumError):  # the next attempt reports it
                await self._wait_for_release(rival)

    async def _wait_for_release(self, fingerprint: str) -> None:
        """Wait until a hold is gone. A watch, unlike retries, adds no entries to the Raft log."""
        async for exists in self._servers().watch(Holders.exists, fingerprint):
            if not exists:
                return

    async def _release(self) -> None:
        """Release the hold, retrying through outages so that the next holder need not wait."""
        try:
            for pause in self._new_pauses():
                with suppress(*OUTAGE_ERRORS):
                    await release_hold(self._servers(), self._holder.id)
                    return
                await trio.sleep(pause)
        except QuorumError as error:
            text = "row %(key)r stays until it expires: %(error)s"
            log_event(INFO, "row_not_released", text, key=self.key, error=str(error))


class ExclusiveRow(Leased, KeptRow[Row]):
    """A row with one holder. Its loss is final, and cancels the block."""

    def __init__(
        self,
        servers: Callable[[], Servers],
        command: KeepCommand[Row],
        row: Row,
        random: Random,
        relay: RelayClient | None,
    ) -> None:
        Leased.__init__(self, deadline=inf)  # `block` sets the deadline
        KeptRow.__init__(self, servers, command, row, random, relay)
        self._holder = evolve(self._holder, exclusive=True)

    async def put(self, row: Row) -> bool:
        """See `KeptRow.put`. A failed write is not retried: another block may get the row."""
        self.check()
        is_changed = await self._change(row)
        if not is_changed:
            raise RowLost(self.lost)
        return True

    @asynccontextmanager
    async def block(
        self, nursery: trio.Nursery, _late_start: LateStart | None, /
    ) -> AsyncIterator[KeptRow[Row]]:
        """See `KeptRow.block`. Even in an outage, the block waits until it holds the row."""
        try:
            await self._desired.settle(retry_on=TRANSIENT_ERRORS)
            async with background_task(nursery, self._keep_alive):
                with self._renewal.guard(self):
                    yield self
                self.check()
        finally:
            wait_seconds = 0.0 if self.lost else RELEASE_SECONDS  # report a loss without delay
            self._end(ENDED_REASON)
            self._block_ended.set()
            # A block in another thread may still run, so nobody may get the row before it expires.
            if not self.is_used_elsewhere:
                await release_soon(self._release, nursery, wait_seconds)

    def _note_removal(self) -> None:
        """Mark the row as permanently lost, because an exclusive row is never written again."""
        self._end(REMOVED_REASON)

    async def _keep_alive(self) -> None:
        """Renew and watch the block's only hold. When either ends, the row is lost for good."""
        try:
            async with background_tasks() as nursery:
                nursery.start_soon(self._watch_hold)
                await self._renewal.run()
            self._note_removal()
        finally:
            self._end(ENDED_REASON)

    async def _watch_hold(self) -> None:
        """Watch for the removal of the hold, for example by a command or a restored backup.

        The next renewal would notice it too late, because a waiting block takes the row at once.
        """
        for pause in self._new_pauses():
            with suppress(QuorumError):
                fingerprint = quorum.caller_of(self._holder.id)
                await self._wait_for_release(fingerprint)
                # The watch may be on a server that has not applied the acquisition yet.
                hold = await self._find_hold()
                if hold is None:
                    self._note_removal()
                    return
            await trio.sleep(pause)
