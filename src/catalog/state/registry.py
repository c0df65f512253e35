"""The state machine `Registry`, which applies log entries to the tables and answers reads."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import Factory, define

from catalog.config.autopilot import AutopilotConfigInForce
from catalog.errors import ProtocolError
from catalog.features.acl.values import AccessCommand
from catalog.features.history.values import HistoryCommand
from catalog.features.kv.values import KeyDelta, KeyValue
from catalog.features.services.values import Change, Delta, NodeView, Update, View
from catalog.features.sessions.values import Session
from catalog.rpc.codec import LogCommand, decode
from catalog.state.reads import Found, Topic, find
from catalog.state.tables import Tables
from catalog.store.query import Read
from catalog.store.sharing import Sharing
from catalog.store.snapshot import Image
from catalog.store.transactions import outcome, transact
from catalog.unchecked import replaced
from catalog.values.commands import Acquire, Batch, Operation, Release, Transaction
from catalog.values.results import Applied, Reason, Refusal
from catalog.watch.history import CHANGES_MAX, History

if TYPE_CHECKING:
    from quorum.core.messages import Entries

log = logging.getLogger("catalog")


@define
class Touched:
    """The changes since the last `Registry.drain`."""

    topics: dict[Topic, None] = Factory(dict)
    """Keys are listed by themselves; readers of their prefixes must be notified as well."""
    everything: bool = False
    """True if a snapshot was restored, so that all readers must be notified."""

    def __bool__(self) -> bool:
        return bool(self.topics or self.everything)


class Registry:
    """The state of the catalog; a `quorum.machine.state_machine.StateMachine`.

    Reads return immutable values. They never see a part of an entry.
    """

    def __init__(self, *, changes_max: int = CHANGES_MAX) -> None:
        self.applied = 0
        """Index of the last entry applied."""
        self.clock = 0
        """The time of the cluster in ms: the highest stamp of the applied entries."""
        self._tables = Tables()
        self._history = History(changes_max=changes_max)
        self._touched = Touched()
        self._updates: dict[tuple[str, int], Delta] = {}
        """Results of `update` since the last entry."""

    # The state machine.

    def apply(self, entries: Entries) -> Sequence[Applied]:
        """Apply commands, and return a result for each; never raise."""
        self._updates.clear()
        rows = zip(entries.terms, entries.stamps, entries.payloads, strict=True)
        return [
            self._apply(index, term, stamp, payload)
            for index, (term, stamp, payload) in enumerate(rows, entries.first)
        ]

    def snapshot(self) -> Iterator[bytes]:
        """Return the state in chunks that are encoded when they are read.

        Equal registries have equal snapshots. Only references are collected now; the values that
        they refer to never change.
        """
        return self._tables.image(self.applied, self.clock).chunks()

    def to_bytes(self) -> bytes:
        """Return the snapshot in one piece."""
        return b"".join(self.snapshot())

    def restore(self, snapshot: bytes) -> None:
        """Replace the state by that of a snapshot; subscribers start again.

        Raises:
            ProtocolError: the snapshot is damaged, or has another format; nothing changed.

        """
        self.restore_chunks(iter((snapshot,)))()

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """Read a snapshot, in any thread; return a function that replaces the state by it.

        Raises:
            ProtocolError: as `restore`.

        """
        image = Image.from_chunks(chunks, Sharing(self._tables.services.instance))
        tables = Tables.from_image(image)
        return partial(self._put_in_place, tables, image.applied, image.clock)

    def _clear(self) -> None:
        """Free the memory of the state, just before it is replaced."""
        self._tables = Tables()
        self._history = History(changes_max=self._history.changes_max)

    def _put_in_place(self, tables: Tables, applied: int, clock: int) -> None:
        self._tables = tables
        self._history = History(floor=applied, changes_max=self._history.changes_max)
        self._touched = Touched(everything=True)
        self._updates.clear()
        self.applied, self.clock = applied, clock

    def drain(self) -> Touched:
        """Return the changes since the last call."""
        touched, self._touched = self._touched, Touched()
        return touched

    # Reads.

    def find(self, read: Read[Any]) -> Found:
        """Return the result of a read request; see `Found`."""
        return find(self._tables, read)

    def transact(self, transaction: Transaction) -> Applied:
        """Return the result of a transaction that only reads."""
        assert transaction.reads_only, "changes need a log entry"
        return transact(self._tables, transaction, self.applied, self.clock)

    def lookup(self, name: str, *, healthy: bool = True, tag: str | None = None) -> View:
        """Return the instances of a service.

        Args:
            name: the service's name; an unknown service has no instances.
            healthy: true for healthy instances only.
            tag: return only instances with this tag.

        """
        return self._tables.services.view(name, healthy=healthy).select(tag=tag)

    def node(self, name: str) -> NodeView | None:
        """Return a node with its instances, or `None` if it is not in the catalog."""
        return self._tables.services.node(name)

    def nodes(self) -> tuple[NodeView, ...]:
        """Return all nodes, sorted by name."""
        views = map(self._tables.services.node, self._tables.services.node_names())
        return tuple(view for view in views if view is not None)

    def get(self, key: str) -> KeyValue | None:
        """Return a key with its value, or `None` if it does not exist."""
        return self._tables.keys.get(key)

    def sessions(self) -> tuple[Session, ...]:
        """Return all sessions, sorted by ID."""
        return self._tables.sessions.sessions()

    def session(self, session_id: str) -> Session | None:
        """Return a session, or `None` if it does not exist."""
        return self._tables.sessions.get(session_id)

    def rules(self) -> AutopilotConfigInForce | None:
        """Return the autopilot's rules, or `None` if they were never changed."""
        return self._tables.rules.get(None)

    @property
    def tables(self) -> Tables:
        """The tables, for reading; a restored snapshot replaces them."""
        return self._tables

    # Subscriptions.

    def changes(self, name: str, after: int) -> tuple[Change, ...] | None:
        """Return all changes of a service after an index, in order.

        Applied to the service's view at `after`, they give the present one. `None`: the history
        does not go back that far.
        """
        if after >= self._tables.services.service_index(name):
            return ()  # without changes, the length of the history does not matter
        return self._history.since(name, after)

    def update(self, name: str, after: int) -> Update:
        """Return the changes of a service after an index, or a view if they are forgotten.

        All subscribers get the same object until the next entry, so that it is encoded once.
        """
        update = self._updates.get((name, after))
        if update is None:
            changes = self.changes(name, after)
            if changes is None:
                return self._tables.services.view(name)
            index = self._tables.services.service_index(name)
            update = self._updates[name, after] = Delta(after, max(after, index), name, changes)
        return update

    def key_update(self, prefix: str, after: int | None) -> KeyDelta:
        """Return the changes under a prefix after an index; see `KeyTable.update`."""
        return self._tables.keys.update(prefix, after, self.applied)

    # One entry.

    def _apply(self, index: int, term: int, stamp: int, payload: bytes) -> Applied:
        self.applied = index
        stamp = self.clock = max(self.clock, stamp)
        self._tables.timeline.begin(index, term, stamp)
        try:
            applied = self._perform(decode(payload), index, stamp)
        except ProtocolError:
            # The error's text may differ between versions of a library; an answer must not.
            applied = Applied(
                index,
                Refusal.MALFORMED,
                f"this version does not know the command in entry {index}; the entry was skipped "
                f"and nothing changed: upgrade all servers to the version that wrote it",
            )
        except (MemoryError, RecursionError):
            raise  # it concerns this server only: the others may have applied the entry
        except Exception:
            # Every replica fails in the same way, now and after each restart. So a fault costs one
            # command, not the cluster.
            log.exception("entry %d revealed a fault in the registry; it was skipped", index)
            self._tables.rollback()
            applied = Applied(
                index,
                Refusal.FAILED,
                f"the registry has a fault that the command in entry {index} revealed; nothing "
                f"changed: please report it with the traceback from a server's log",
            )
        self._commit(index, stamp)
        return applied

    def _perform(self, command: LogCommand, index: int, stamp: int) -> Applied:
        if isinstance(command, Transaction):
            return transact(self._tables, command, index, stamp)
        if isinstance(command, AccessCommand):
            return self._change_access(command, index)
        if isinstance(command, HistoryCommand):
            self._tables.timeline.record(command)
            return Applied(index)
        if not isinstance(command, Batch):
            return self._operate(command, index, stamp)
        parts = tuple(self._operate(operation, index, stamp) for operation in command.commands)
        for number, part in enumerate(parts, 1):
            if not part.ok:
                detail = f"command {number} of {len(parts)}: {part.detail}"
                return replaced(part, detail=detail, parts=parts)
        return Applied(index, parts=parts)

    def _operate(self, operation: Operation, index: int, stamp: int) -> Applied:
        refused: Reason | None = self._tables.operate(operation, index, stamp)
        if refused is not None:
            return Applied(index, *refused)
        if isinstance(operation, Acquire | Release):
            return Applied(index, values=outcome(self._tables, operation))
        return Applied(index)

    def _change_access(self, command: AccessCommand, index: int) -> Applied:
        refused = self._tables.access.change(command, index)
        if refused is not None:
            return Applied(index, *refused)
        self._touched.topics["access", ""] = None
        return Applied(index)

    def _commit(self, index: int, stamp: int) -> None:
        tables, topics = self._tables, self._touched.topics
        keys = tables.keys.commit(index, stamp)
        for key in keys:
            topics["key", key] = None
        tables.record_changes(keys)
        if tables.timeline.index == index:
            topics["history", ""] = None
        tables.locks.commit(stamp)
        tables.rules.commit()
        done = tables.services.commit(index)
        if done is not None:
            for name, change in done.changes:
                self._history.record(name, change)
                topics["service", name] = None
            topics["everything", ""] = None
            for node in done.nodes:
                topics["node", node] = None
            if done.described:
                topics["nodes", ""] = None
            if done.registered:
                topics["services", ""] = None
            if done.statuses:
                topics["checks", ""] = None
            for status in done.statuses:
                topics["checks", status.value] = None
        for session in tables.sessions.commit(index):
            topics["session", session.id] = None
            topics["sessions", session.node] = None
            topics["sessions", ""] = None
        if tables.queries.commit(index):
            topics["queries", ""] = None
        if tables.coordinates.commit(index):
            topics["coordinates", ""] = None
