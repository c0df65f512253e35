"""Rows with a time to live: the leader's clock, the renewal, and the command that removes a row.

Renewals are not written to the log; only the leader notes them. So a renewal is one small request,
and a new leader, which knows no renewals, gives each row a new period. A row is therefore removed
no sooner than its time to live after its last write or renewal, and later if the leader changes
or pauses. `catalog.cluster.expiry` runs the clock.
"""

from __future__ import annotations

from collections.abc import KeysView
from math import inf
from typing import Any, ClassVar, Final

from attrs import define, field, frozen

from catalog.limits import check_name, check_text
from catalog.rpc.needs import WRITE, Need
from catalog.rpc.request import Answerer, Request, request
from catalog.store.command import Command
from catalog.store.content import Store
from catalog.store.topics import KEY
from quorumkit.deadlines import Deadlines

RETRY_SECONDS: Final = 2.0
RETRY_SECONDS_MAX: Final = 60.0
"""An expired row that still exists is reported again after a pause, which doubles up to this."""


@frozen
class ExpireRow(Command[None]):
    """Remove a row that was not renewed in time, unless it was put meanwhile."""

    internal: ClassVar[bool] = True

    table: str
    key: str
    index: int
    """The log index of the row's last change, when the leader decided."""
    ttl: float
    """The seconds that have passed without a renewal, for triggers that look at `db.commands`."""

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        rows = db[db.tables[self.table]]
        if rows.index_of(KEY, self.key) == self.index:
            rows.delete(self.key)


def _needs_of_renewal(renew: RenewRow, server: Any) -> tuple[Need, ...]:
    return (Need("feature", WRITE, server.db.feature_of(server.db.tables.get(renew.table))),)


@request(Answerer.LEADER, needs=_needs_of_renewal)
@frozen
class RenewRow(Request[bool]):
    """Give a row its time to live again; false if it does not exist, or has expired."""

    table: str = field(validator=check_name)
    key: str = field(validator=check_text)


@define
class _Lease:
    ttl: float
    index: int
    deadline: float
    pause: float = 0.0
    """The time between two reports of its expiry; 0 until it has expired."""


class LeaseClock:
    """The deadlines of one table's rows during one term. All times are in seconds."""

    def __init__(self, table: str) -> None:
        self._table = table
        self._leases: dict[str, _Lease] = {}
        self._queue = Deadlines(self.deadline_of)

    @property
    def leased(self) -> KeysView[str]:
        """The keys of the rows that have a deadline."""
        return self._leases.keys()

    @property
    def deadline(self) -> float:
        """The time for the next call of `expired`; `inf`: none is needed."""
        return self._queue.next

    def deadline_of(self, key: str) -> float:
        """Return the time at which a row expires; `inf` if it does not."""
        lease = self._leases.get(key)
        return inf if lease is None else lease.deadline

    def follow(self, key: str, ttl: float | None, index: int, *, now: float) -> None:
        """Take in a row as the entry at `index` wrote it; `None`: it is gone, or never expires."""
        if ttl is None:
            self._leases.pop(key, None)
        elif key not in self._leases or self._leases[key].index != index:
            self._leases[key] = _Lease(ttl, index, now + ttl)
            self._queue.add(key)

    def renew(self, key: str, *, now: float) -> bool:
        """Begin a new period; return false if the row has expired, and is about to be removed."""
        lease = self._leases.get(key)
        if lease is None:
            return True
        if lease.pause or lease.deadline <= now:
            return False
        lease.deadline = now + lease.ttl
        return True

    def expired(self, *, now: float) -> list[ExpireRow]:
        """Return the commands that remove the rows whose time is over, in the order of expiry."""
        commands = []
        for key in self._queue.due(now=now):
            lease = self._leases[key]
            lease.pause = min(2 * lease.pause or RETRY_SECONDS, RETRY_SECONDS_MAX)
            lease.deadline = now + lease.pause
            self._queue.add(key)
            commands.append(ExpireRow(self._table, key, lease.index, lease.ttl))
        return commands
