"""Rows with a time to live: the leader's clock, the renewal, and the command that removes a row.

Renewals are not written to the log; only the leader notes them. So a renewal is one small request,
and a new leader, which knows no renewals, gives each row a new period. A row is therefore removed
no sooner than its time to live after its last write or renewal, and later if the leader changes
or pauses. `catalog.cluster.expiry` runs the clock.

A row that a client keeps with `Registry.keep` has a *holder*, which is recorded in a separate
table. Only the holder can create such a row, or begin a new period for it. Otherwise the writes of
others would keep the row of a dead holder alive. `catalog.node.keeper` is the holder's side.
"""

from __future__ import annotations

from collections.abc import Iterable, KeysView, Mapping
from math import inf
from typing import Any, ClassVar, Final

from attrs import define, evolve, field, frozen

from catalog.limits import check_name, check_text
from catalog.rpc.needs import WRITE, Need
from catalog.rpc.request import Answerer, Request, request
from catalog.store.command import Command, Refuse, tag_of
from catalog.store.content import BaseTable, Store
from catalog.store.table import Holder
from catalog.store.topics import KEY
from quorum.objects.active_schema import stored_key
from quorumkit.deadlines import Deadlines

RETRY_SECONDS: Final = 2.0
RETRY_SECONDS_MAX: Final = 60.0
"""If an expired row is not removed, its removal is proposed again after a pause.

The pause doubles each time, from the first of these values up to the second.
"""
HELD: Final = "held"
"""The code of the refusal for a row that has another holder."""
SHARED: Final = "shared"
"""The code with which `CheckHolder` says that other blocks share the row."""
SHARERS_MAX: Final = 1024  # part of the replicated behaviour: it must not change
"""The blocks that share one row. The oldest is forgotten, because killed processes never leave."""


@frozen
class ExpireRow(Command[None]):
    """Remove a row that was not renewed in time, unless it was put meanwhile."""

    internal: ClassVar[bool] = True

    table: str
    key: str
    index: int
    """The row's `period_index` when the leader found it expired.

    A later write changes that index.
    """
    ttl: float
    """The seconds that have passed without a renewal, for triggers that look at `db.commands`."""

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        table = db.tables[self.table]
        if period_index(db, table, self.key) == self.index:
            db[table].delete(self.key)


def holder_of(db: Store, table: BaseTable[Any, Any], key: str) -> Holder | None:
    """Return the holder of a row, or `None`."""
    return None if table.holders is None else db[table.holders].get(key)


def period_index(db: Store, table: BaseTable[Any, Any], key: str) -> int:
    """Return the log index of the last write that has begun a new period for a row."""
    is_held = holder_of(db, table, key) is not None
    index: int = db[table.holders if is_held and table.holders else table].index_of(KEY, key)
    return index


@frozen
class HolderCommand(Command[Any]):
    """The base class of the commands with which a client takes, checks and removes its row."""

    table: str = field(validator=check_name)
    key: str
    client: str = field(validator=check_name)
    number: int

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (_need_to_write(db, self.table),)

    def _tables(self, db: Store) -> tuple[BaseTable[Any, Any], BaseTable[Any, Any]]:
        """Return the table of the row, and that of its holder."""
        table = db.tables.get(self.table)
        if table is None or table.holders is None or not _is_active(db, table.holders):
            raise Refuse(f"table {self.table!r} has no `on_keep` on all servers: upgrade them")
        return table, table.holders

    def _own_holder(self, db: Store) -> Holder | None:
        """Return the row's holder, if any; refuse if that is another client or a later attempt."""
        holder: Holder | None = db[self._tables(db)[1]].get(self.key)
        if holder is None or holder.includes(self.client, self.number):
            return holder
        if holder.client != self.client or holder.number > self.number:
            raise Refuse(f"row {self.key!r} has another holder", HELD)
        return holder

    def _other_sharers(self, holder: Holder) -> tuple[tuple[str, int], ...]:
        return tuple(one for one in holder.sharers if one != (self.client, self.number))


@frozen
class HoldRow(HolderCommand):
    """Become the holder of a row that this transaction has written; return its time to live."""

    def apply(self, db: Store) -> float:
        """See `Command.apply`."""
        self._own_holder(db)
        ttl = self._ttl_of_row(db)
        db[self._tables(db)[1]].put(Holder(self.key, self.client, self.number, ttl))
        return ttl

    def _ttl_of_row(self, db: Store) -> float:
        table, _ = self._tables(db)
        row = db[table].get(self.key)
        if row is None:
            raise Refuse(f"the `on_keep` command of {self.table!r} must put row {self.key!r}")
        ttl = table.ttl(row) if table.ttl else None
        if ttl is None or not 0 < ttl < inf:
            raise Refuse(f"row {self.key!r} has the ttl {ttl}, and a kept row needs some seconds")
        return float(ttl)


@frozen
class ShareRow(HoldRow):
    """Like `HoldRow`, but further blocks may share the row. A renewal by any of them keeps it."""

    def apply(self, db: Store) -> float:
        """See `Command.apply`."""
        holders, ttl = db[self._tables(db)[1]], self._ttl_of_row(db)
        old = holders.get(self.key) or Holder(self.key, "", 0, ttl)
        if old.client:
            raise Refuse(f"row {self.key!r} has an exclusive holder", HELD)
        sharers = (*self._other_sharers(old), (self.client, self.number))[-SHARERS_MAX:]
        # The new number begins a new period, even if nothing else has changed.
        holders.put(Holder(self.key, "", old.number + 1, max(ttl, old.ttl), sharers))
        return ttl


@frozen
class CheckHolder(HolderCommand):
    """Refuse, and so undo the transaction, unless the client holds the row."""

    reads_only: ClassVar[bool] = True

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        holder = db[self._tables(db)[1]].get(self.key)
        if holder and holder.sharers and not holder.includes(self.client, self.number):
            raise Refuse(f"other blocks share row {self.key!r}", SHARED)
        if self._own_holder(db) is None:
            raise Refuse(f"row {self.key!r} has no holder")


@frozen
class ReleaseRow(HolderCommand):
    """Remove a row, if the client holds it and no other block shares it."""

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        table, holders = self._tables(db)
        if (holder := self._own_holder(db)) is None:
            return
        if others := self._other_sharers(holder):
            db[holders].put(evolve(holder, sharers=others))
        else:
            db[table].delete(self.key)


HOLDER_COMMANDS: Final = (HoldRow, ShareRow, CheckHolder, ReleaseRow)
"""Only a registry that uses `Table.on_keep` has these commands."""


def require_holder(table: BaseTable[Any, Any], db: Store, old: Any, new: Any) -> None:
    """Refuse a new row unless its holder writes it. This is a trigger of each kept table."""
    assert table.holders is not None
    # Servers of 0.4 lack this rule. It begins with `ShareRow`, which the cluster records once all
    # servers have it, so that old entries keep their effect.
    has_rule = db.active and tag_of(ShareRow) in db.active and _is_active(db, table.holders)
    if old is not None or not has_rule or table.ttl is None or table.ttl(new) is None:
        return
    held = [(one.table, one.key) for one in db.commands if isinstance(one, HoldRow)]
    if (table.name, key := table.key_of(new)) not in held:
        raise Refuse(f"table {table.name!r} has no row {key!r}, and only `keep` can create it")


def _is_active(db: Store, table: BaseTable[Any, Any]) -> bool:
    """Return whether all servers have a table, by the schemas that the cluster has recorded."""
    return db.active is not None and stored_key(table.name) in db.active.recorded


def _need_to_write(db: Store, table: str) -> Need:
    return Need("feature", WRITE, db.feature_of(db.tables.get(table)))


@request(
    Answerer.LEADER,
    needs=lambda renew, server: [_need_to_write(server.db, table) for table in renew.rows],
)
@frozen
class RenewRows(Request[tuple[int, ...]]):
    """Renew the rows that a client holds; return the numbers of those that it has lost."""

    client: str = field(validator=check_name)
    rows: Mapping[str, Mapping[str, int]] = field(hash=False)
    """`Holder.number` by table and key."""


@request(Answerer.LEADER, needs=lambda renew, server: [_need_to_write(server.db, renew.table)])
@frozen
class RenewRow(Request[bool]):
    """Give a row its time to live again; false if it is gone, has expired, or has a holder."""

    table: str = field(validator=check_name)
    key: str = field(validator=check_text)


@define
class _Lease:
    ttl: float
    index: int
    deadline: float
    pause: float = 0.0
    """The pause before its removal is proposed again; 0 until the row has expired."""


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
        """Start a row's period, if `index` is new. A `ttl` of `None` ends its deadline."""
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
