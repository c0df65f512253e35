"""The leader's task that removes rows whose time to live is over; see `catalog.store.leases`."""

from __future__ import annotations

from collections.abc import Iterable
from logging import ERROR, INFO, WARNING
from math import inf
from typing import Any, Final

import trio

from catalog.cluster.leader_task import check_leader, repeat_while_leading
from catalog.errors import ProtocolError
from catalog.log import log_event
from catalog.rpc.request import answers
from catalog.store.command import Applied, Command, Refusal
from catalog.store.content import BaseTable
from catalog.store.leases import LeaseClock, RenewRow, RenewRows, holder_of, period_index
from catalog.store.replica import StoreReplica
from catalog.store.topics import ALL, KEY
from catalog.store.transactions import Batch, batches
from quorum import NotLeader
from quorumkit.errors import reason_of

COLLECT_SECONDS: Final = 0.1
"""The wait for further changes before new rows are read, because thousands may come at once."""
TICK_SECONDS: Final = 0.5
"""The longest interval between two readings of the clock.

A longer gap means that the leader was paused or blocked, and could not accept renewals. So at most
twice this time is counted for it, and rows do not expire because of the pause.
"""


class Expiry:
    """Renews and removes rows while this server leads."""

    def __init__(self, replica: StoreReplica) -> None:
        self._replica = replica
        self._db = replica.store
        self._tables = [table for table in self._db.tables.values() if table.ttl is not None]
        self._clocks: dict[BaseTable[Any, Any], LeaseClock] = {}
        self._started: object = None
        """The term and the release in which the clocks were started."""
        self._followed: int | None = None
        """The log index up to which the clocks know the rows."""
        self._last_reading = self._seconds_awake = 0.0

    async def run(self) -> None:
        """Remove rows when their time is over, until cancelled."""
        topics = [table.topic() for table in self._tables]
        await repeat_while_leading(
            self._replica.server,
            self._remove_expired,
            wait_change=lambda: self._db.wait_change(*topics),
            collect=COLLECT_SECONDS,
        )

    @answers(RenewRow)
    async def _answer(self, request: RenewRow) -> bool:
        await self._confirm()
        table = self._db.tables.get(request.table)
        if table is None:
            raise ValueError(f"the servers have no table {request.table!r}")
        if holder_of(self._db, table, request.key) is not None:
            return False
        rows = self._db[table].where(KEY, request.key)
        exists = any(table.shown(row, request.caller) is not None for row in rows)
        # There is none if only the sender's release gives the table a `ttl`.
        clock = self._clocks.get(table)
        return exists and (clock is None or clock.renew(request.key, now=self._now()))

    @answers(RenewRows)
    async def _renew_held(self, request: RenewRows) -> tuple[int, ...]:
        await self._confirm()
        db, now, lost = self._db, self._now(), []
        for name, numbers in request.rows.items():
            table = db.tables.get(name)
            for key, number in numbers.items():
                holder = None if table is None else holder_of(db, table, key)
                is_own = holder and holder.includes(request.client, number)
                if not (table and is_own and self._clocks[table].renew(key, now=now)):
                    lost.append(number)
        return tuple(lost)

    async def renew(self, table: BaseTable[Any, Any], key: str) -> bool:
        """See `Registry.renew`; raise `NotLeader` unless this server leads."""
        return await self._answer(RenewRow(table.name, key))

    async def remaining(self, table: BaseTable[Any, Any]) -> dict[str, float]:
        """Return the seconds until each row with a time to live expires, by key."""
        await self._confirm()
        clock, now = self._clocks[table], self._now()
        return {key: clock.deadline_of(key) - now for key in clock.leased}

    async def _confirm(self) -> None:
        """Confirm that this server still leads, and update the deadlines.

        A renewal at a deposed leader would be lost, because its successor has deadlines of its own.
        """
        raft = self._replica.server
        check_leader(raft)
        term = raft.term
        await self._replica.barrier()
        if raft.term != term:
            raise NotLeader(raft.leader)
        self._follow()

    async def _remove_expired(self) -> float:
        """Remove the rows that have expired; return the seconds until the next check."""
        self._follow()
        for table, clock in self._clocks.items():
            expired = clock.expired(now=self._now())
            for command in batches(expired):
                await self._remove(table, command)
            if expired:
                text = "%(count)d rows of table %(table)r expired"
                log_event(INFO, "rows_expired", text, count=len(expired), table=table.name)
        soonest = min((clock.deadline for clock in self._clocks.values()), default=inf)
        return min(soonest - self._now(), TICK_SECONDS)

    async def _remove(self, table: BaseTable[Any, Any], command: Command[Any]) -> None:
        """Propose removals. If a batch fails as a whole, its rows are removed one by one."""
        try:
            applied = await self._replica.propose(command)
        except ProtocolError as error:  # the keys are too long for one entry
            applied = Applied(0, Refusal.FAILED, reason_of(error))
        if applied.refusal == Refusal.FAILED and isinstance(command, Batch):
            for one in command.commands:
                await self._remove(table, one)
        elif not applied.ok:
            text = "a row of table %(table)r cannot expire: %(error)s"
            log_event(WARNING, "expiry_refused", text, table=table.name, error=applied.detail)

    def _now(self) -> float:
        """Return the time of the clocks, which leaves out this server's pauses."""
        reading = trio.current_time()
        self._seconds_awake += max(0.0, min(reading - self._last_reading, 2 * TICK_SECONDS))
        self._last_reading = reading
        return self._seconds_awake

    def _follow(self) -> None:
        """Bring the clocks up to date with the tables; start new ones in each term."""
        raft, now = self._replica.server, self._now()
        check_leader(raft)
        if self._started != (raft.term, self._db.active):
            self._clocks = {table: LeaseClock(table.name) for table in self._tables}
            self._started, self._followed = (raft.term, self._db.active), None
        for table in filter(self._db.has_ttl, self._tables):
            for key in self._changed_keys(table):
                index = period_index(self._db, table, key)
                self._clocks[table].follow(key, self._ttl_of(table, key), index, now=now)
        self._followed = self._db.applied

    def _changed_keys(self, table: BaseTable[Any, Any]) -> Iterable[str]:
        """Return the keys whose row or holder may have changed since the last `_follow`."""
        keys: list[str] = []
        for one in filter(None, (table, table.holders)):
            rows = self._db[one]
            changes = None if self._followed is None else rows.changes(*ALL, self._followed)
            if changes is None:
                keys += (*self._clocks[table].leased, *map(one.key_of, rows.where(*ALL)))
            else:
                keys += (one.key_of(change.row) for change in changes)
        return dict.fromkeys(keys)

    def _ttl_of(self, table: BaseTable[Any, Any], key: str) -> float | None:
        """Return a row's time to live. A fault of the feature must not affect the other rows."""
        assert table.ttl is not None, "only these tables have clocks"
        if (holder := holder_of(self._db, table, key)) is not None:
            return holder.ttl
        try:
            for row in self._db[table].where(KEY, key):
                return None if (ttl := table.ttl(row)) is None else max(0.0, float(ttl))
        except Exception:  # noqa: BLE001 - it is logged with its traceback
            text = "the `ttl` of table %(table)r failed, so row %(key)r stays"
            log_event(ERROR, "ttl_failed", text, table=table.name, key=key, exc_info=True)
        return None
