"""The holder's side of `Registry.keep`; `catalog.store.leases` has the servers' side.

The leader removes a row no sooner than its time to live after it has received the last renewal. So
the holder counts from the moment at which it *sent* that renewal, and counts the row as lost a
little earlier (Chubby's session lease; Burrows 2006, section 2.8). An exclusive block then ends.
Any other goes on renewing, and writes its row again if the leader says that it is gone.
"""

# ruff: noqa: SLF001 - `Keeper` and `KeptRow` are one unit

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from logging import INFO, WARNING
from math import inf
from random import Random
from typing import Any, Final, Generic, TypeVar
from uuid import uuid4

import trio

from catalog.errors import CatalogError, Indeterminate, RowLost, Unavailable
from catalog.log import log_event
from catalog.rpc.request import Ask
from catalog.store.command import Applied, Command, Refusal, Refused
from catalog.store.leases import HELD, SHARED, CheckHolder, HoldRow, ReleaseRow, RenewRows, ShareRow
from catalog.store.table import Table
from catalog.registry.transactions import Transaction
from catalog.store.write import Write
from quorumkit.backoff import pauses
from quorumkit.leased import Leased
from quorumkit.nursery import background_task
from quorumkit.outage import Outage

Row = TypeVar("Row")

RENEW_SHARE: Final = 0.25
"""The part of its time to live after which a row is renewed."""
RETRY_SHARE: Final = 0.05
"""The part of the time to live after which a failed renewal is repeated."""
SAFE_SHARE: Final = 0.9
"""The part of the time to live for which a holder relies on a renewal. The rest allows for clocks
that run at different speeds, and for the block to end."""
PAUSE_SECONDS: Final = (0.1, 1.0)
"""The first and the longest pause while a row has another holder, or no leader answers."""
RELEASE_SECONDS: Final = 2.0
"""The time that the end of a block waits for the removal of its row. Otherwise the row expires."""
ROWS_PER_REQUEST_MAX: Final = 2000
"""A client with more rows renews them in several requests, because the size of one is limited."""
PAUSED: Final = "this process was paused or busy. A longer `ttl=` of the table outlasts that"
"""The reason for a late renewal if no request has failed."""
REMOVED: Final = "it has expired, or a command has removed it"


class KeptRow(Generic[Row]):
    """A row that this program holds; `Registry.keep` gives it to its block."""

    def __init__(self, keeper: Keeper, table: Table[Row], row: Row) -> None:
        self.table = table
        self.key = table.key_of(row)
        self._keeper = keeper
        self._command = _command_of(table)(row)
        """Writes the latest row of this block."""
        self._number = next(keeper.numbers)
        """See `Holder.number`."""
        self._ttl = inf
        self._lease = Leased(inf)
        self._removed = trio.Event()
        self._block_ended = trio.Event()
        self._reason = ""

    def seconds_left(self) -> float:
        """Return the time for which the row will not expire, even without another renewal."""
        return self._lease.seconds_left()

    @property
    def lost(self) -> str:
        """The reason why the row may be gone at present; empty while it is kept."""
        if self.seconds_left():
            return ""
        reason = self._reason or f"it was not renewed in time: {self._keeper.problem}"
        return f"row {self.key!r} of table {self.table.name!r} is not kept; {reason}"

    def check(self) -> None:
        """Raise `RowLost` while the row is `lost`. An exclusive block in a thread needs this."""
        if lost := self.lost:
            raise RowLost(lost)

    async def wait_lost(self) -> None:
        """Wait until the row is lost for good. This suits a block that has nothing else to do."""
        await self._block_ended.wait()

    async def put(self, row: Row) -> None:
        """Replace the row, with the table's `on_keep` command. Raises the errors of `Registry.do`.

        Raises:
            RowLost: the row is `lost` at present, and was not changed.
            ValueError: the new row has another key.

        """
        if (key := self.table.key_of(row)) != self.key:
            raise ValueError(f"this block keeps row {self.key!r}; open another one for {key!r}")
        self.check()
        steps = CheckHolder(*self._claim()), _command_of(self.table)(row)
        applied = await self._keeper.ask(Write(Transaction(steps)))
        if applied.parts and not applied.parts[0].ok:
            self._lose(REMOVED)
            self.check()
        applied.result()
        self._command = steps[1]

    def _claim(self) -> tuple[str, str, str, int]:
        """Return the fields of a `HolderCommand`."""
        return self.table.name, self.key, self._keeper.client, self._number

    def _extend(self, sent: float) -> None:
        self._lease, self._reason = Leased(sent + SAFE_SHARE * self._ttl), ""

    def _lose(self, reason: str) -> None:
        self._keeper._kept.pop(self._number, None)
        self._reason = reason
        self._lease.end()
        self._removed.set()


class ExclusiveRow(Leased, KeptRow[Row]):
    """A row with one holder. Its loss is final, and cancels the block."""

    def __init__(self, keeper: Keeper, table: Table[Row], row: Row) -> None:
        Leased.__init__(self, inf)
        KeptRow.__init__(self, keeper, table, row)
        self._scope = trio.CancelScope()

    def _extend(self, sent: float) -> None:
        if self.seconds_left():
            self.deadline = self._scope.deadline = sent + SAFE_SHARE * self._ttl

    def _lose(self, reason: str) -> None:
        if self.seconds_left():
            self._reason = reason
        self.end()
        self._scope.cancel()


def _command_of(table: Table[Row]) -> Callable[[Row], Command[Any]]:
    if table.keep_command is None:
        raise ValueError(
            f"table {table.name!r} does not say how a kept row is written: put `@TABLE.on_keep` "
            f"above the command that takes a row and puts it"
        )
    return table.keep_command


class Keeper:
    """Takes, renews and removes the rows of one client."""

    def __init__(self, ask: Ask, nursery: trio.Nursery, random: Random) -> None:
        self.ask = ask
        self.client = uuid4().hex
        self.problem = PAUSED
        """Why the latest renewal has not succeeded."""
        self._nursery = nursery
        self._random = random
        self.numbers = count(1)
        self._blocks: set[tuple[str, str]] = set()
        """The table and the key of each exclusive block, also of those that still wait."""
        self._kept: dict[int, KeptRow[Any]] = {}
        """The rows to renew, by their number."""
        self._pause: trio.CancelScope | None = None
        """Its deadline is the time of the next renewal; `None`: the task does not run."""

    @asynccontextmanager
    async def keep(self, table: Table[Row], row: Row) -> AsyncIterator[KeptRow[Row]]:
        """See `Registry.keep`."""
        kept = KeptRow(self, table, row)
        await self._take(kept)
        try:
            async with background_task(self._nursery, partial(self._write_again, kept)):
                yield kept
        finally:
            kept._lose("its block or its connection has ended")
            kept._block_ended.set()
            await self._release(kept)

    async def _write_again(self, kept: KeptRow[Any]) -> None:
        """Write the row whenever the servers have lost it, until cancelled."""
        outage = Outage()
        while True:
            await kept._removed.wait()
            if outage.failed(kept._reason, trio.current_time()):
                text = "%(reason)s. This program writes it again"
                log_event(WARNING, "row_lost", text, reason=kept.lost)
            try:
                await self._take(kept)
            except CatalogError as error:  # a rule or a permission may change again
                kept._reason = str(error)
                await trio.sleep(RENEW_SHARE * kept._ttl)
            else:
                kept._removed, outage = trio.Event(), Outage()

    @asynccontextmanager
    async def keep_exclusively(self, table: Table[Row], row: Row) -> AsyncIterator[KeptRow[Row]]:
        """See `Registry.keep`."""
        kept = ExclusiveRow(self, table, row)
        while (table.name, kept.key) in self._blocks:  # noqa: ASYNC110 - as for other holders
            await trio.sleep(PAUSE_SECONDS[0])
        self._blocks.add((table.name, kept.key))
        try:
            await self._take(kept)
            with kept._scope:
                yield kept
            kept.check()
        finally:
            self._kept.pop(kept._number, None)
            # A block in another thread may still run, and nobody else must get the row before its
            # time is over. A lost row is gone, or its servers are out of reach.
            may_release = not kept.lost and not kept.is_used_elsewhere
            kept._lose("its block or its connection has ended")
            kept._block_ended.set()
            self._blocks.remove((table.name, kept.key))
            if may_release:
                await self._release(kept)

    async def _take(self, kept: KeptRow[Any]) -> None:
        """Write the row and become its holder; wait while it has another, or no leader answers."""
        is_held, last_problem = False, ""
        for pause in pauses(*PAUSE_SECONDS, self._random):
            sent = trio.current_time()
            try:
                # Waiting for another holder only reads, so that it does not fill the log.
                if not is_held or not await self._is_held_by_another(kept):
                    applied = await self._write(kept)
                    is_held = any(part.refusal == HELD for part in applied.parts)
                    if not is_held and self._begin(kept, applied, sent):
                        if last_problem:
                            text = "row %(key)r of %(table)r is held now"
                            log_event(
                                WARNING, "row_held", text, key=kept.key, table=kept.table.name
                            )
                        return
                problem = "another process holds it" if is_held else "the servers answer slowly"
            except (Unavailable, Indeterminate) as error:
                problem = str(error)
            if problem != last_problem:
                text = "waiting for row %(key)r of %(table)r: %(reason)s"
                log_event(
                    WARNING, "row_waits", text, key=kept.key, table=kept.table.name, reason=problem
                )
                last_problem = problem
            await trio.sleep(pause)

    async def _write(self, kept: KeptRow[Any]) -> Applied:
        if not isinstance(kept, ExclusiveRow):
            steps = kept._command, ShareRow(*kept._claim())
            try:
                applied = await self.ask(Write(Transaction(steps)))
            except Refused as error:
                applied = error.applied
            if applied.refusal != Refusal.TOO_NEW:  # servers of 0.4 allow only one holder
                return applied
        kept._number = next(self.numbers)
        return await self.ask(Write(Transaction((kept._command, HoldRow(*kept._claim())))))

    async def _is_held_by_another(self, kept: KeptRow[Any]) -> bool:
        refusal = (await self.ask(Write(CheckHolder(*kept._claim())))).refusal
        return refusal == HELD or (refusal == SHARED and isinstance(kept, ExclusiveRow))

    def _begin(self, kept: KeptRow[Any], applied: Applied, sent: float) -> bool:
        """Begin to renew a row; return false if too little of its first period is left."""
        _, kept._ttl = applied.result()
        if trio.current_time() > sent + 2 * RENEW_SHARE * kept._ttl or kept._block_ended.is_set():
            return False
        kept._extend(sent)
        if self._pause is None:
            self._pause = trio.CancelScope()
            self._nursery.start_soon(self._run)
        self._pause.deadline = min(self._pause.deadline, sent + RENEW_SHARE * kept._ttl)
        self._kept[kept._number] = kept
        return True

    async def _release(self, kept: KeptRow[Any]) -> None:
        with trio.move_on_after(RELEASE_SECONDS, shield=True):
            try:
                await self.ask(Write(ReleaseRow(*kept._claim())))
            except CatalogError as error:
                text = "row %(key)r stays until it expires: %(error)s"
                log_event(INFO, "row_not_released", text, key=kept.key, error=str(error))

    async def _run(self) -> None:
        """Renew all rows together, for as long as there are any."""
        try:
            while self._kept and self._pause is not None:
                with self._pause:
                    await trio.sleep_forever()
                self._pause = pause = trio.CancelScope()  # a new row may set it meanwhile
                due = await self._renew(list(self._kept.values()))
                pause.deadline = min(pause.deadline, due)
        finally:
            self._pause = None
            for kept in list(self._kept.values()):
                kept._lose("its connection has ended")

    async def _renew(self, rows: list[KeptRow[Any]]) -> float:
        """Renew some rows; return the time at which they are due again."""
        sent, ttl = trio.current_time(), min((one._ttl for one in rows), default=inf)
        self.problem = "no leader has answered"
        try:
            with trio.move_on_after(RENEW_SHARE * ttl):
                for start in range(0, len(rows), ROWS_PER_REQUEST_MAX):
                    await self._renew_together(rows[start : start + ROWS_PER_REQUEST_MAX], sent)
                self.problem = PAUSED
                return sent + RENEW_SHARE * ttl
        except CatalogError as error:
            self.problem = str(error)
        text = "the renewal of kept rows is repeated, because it has failed: %(error)s"
        log_event(INFO, "rows_not_renewed", text, error=self.problem)
        return trio.current_time() + RETRY_SHARE * ttl

    async def _renew_together(self, rows: list[KeptRow[Any]], sent: float) -> None:
        numbers: dict[str, dict[str, int]] = {}
        for kept in rows:
            numbers.setdefault(kept.table.name, {})[kept.key] = kept._number
        lost = set(await self.ask(RenewRows(self.client, numbers)))
        for kept in rows:
            if numbers[kept.table.name][kept.key] in lost:  # one block stands for all with its key
                kept._lose(REMOVED)
            elif kept._number in self._kept:
                kept._extend(sent)
