"""The store of the standard registry, with short ways to read it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from catalog import STANDARD, Applied, Command, Feature, Transaction
from catalog.cluster.settings import AUTOPILOT_TABLE
from catalog.config.autopilot import ActiveAutopilotConfig
from catalog.extend import Batch, Content
from catalog.features.kv.commands import ReadKey
from catalog.features.kv.table import KEY_TABLE
from catalog.features.kv.values import KeyValue
from catalog.features.services.table import BY_SERVICE, SERVICE_TABLE
from catalog.features.services.values import Change, NodeView, View
from catalog.features.sessions.table import SESSION_TABLE
from catalog.features.sessions.values import SessionRecord
from catalog.node.compose import CLUSTER
from catalog.store.changes import CHANGES_MAX
from catalog.store.schema import FeatureSet
from catalog.store.store import ReplicatedStore
from catalog.store.topics import Topic
from catalog.store.write import encode
from catalog.watch.feed import Delta, Feed
from quorum.core.messages import Entries

FEATURES = (CLUSTER, *STANDARD)
SCHEMA = FeatureSet(FEATURES)
decode = SCHEMA.decode
COMMANDS = tuple(kind for one in FEATURES for kind in one.commands if not kind.internal)
"""The single commands that clients can send."""
OPERATIONS = tuple(kind for kind in COMMANDS if not kind.reads_only)


def registry_of(table: Content[Any]) -> Registry:
    """Return the registry that a table belongs to."""
    assert isinstance(table.db, Registry)
    return table.db


def write(
    store: ReplicatedStore, *commands: Command[Any] | bytes, stamp: int | None = None
) -> list[Applied]:
    """Apply commands (or raw payloads) to a store, one entry each, after what it has.

    `stamp` is the time of the cluster in ms; without it, no time passes.
    """
    payloads = tuple(one if isinstance(one, bytes) else encode(one) for one in commands)
    count = len(payloads)
    stamps = (store.clock - store.clock_lead if stamp is None else stamp,) * count
    run = Entries(store.applied + 1, (1,) * count, stamps, bytes(count), payloads)
    return list(store.apply(run))


def commit(
    store: ReplicatedStore, index: int, *commands: Command[Any], stamp: int | None = None
) -> Applied:
    """Apply these commands, which may be none, as one entry at an index."""
    store.applied = index - 1
    (applied,) = write(store, Batch(commands or [ReadKey("-", required=False)]), stamp=stamp)
    return applied


def undone(*commands: Command[Any]) -> Transaction:
    """Return a transaction that carries out these commands, and then fails."""
    return Transaction([*commands, ReadKey("there is no such key")])


def tables_of(store: ReplicatedStore) -> list[bytes]:
    """Return the snapshot of a store without its index and its clock."""
    return list(store.snapshot())[1:]


class Registry(ReplicatedStore):
    """A store with the standard features, which also collects the topics that change."""

    def __init__(
        self, features: Sequence[Feature] = FEATURES, *, changes_max: int = CHANGES_MAX
    ) -> None:
        self._changes_max = changes_max
        super().__init__(features)
        self._features = features
        self._topics: dict[Topic, None] = {}

    def _commit(self, edits: Any) -> None:
        super()._commit(edits)
        self._topics.update(self._changed)

    def _set_contents(self, contents: Any) -> None:
        super()._set_contents(contents)
        if SERVICE_TABLE in contents:
            contents[SERVICE_TABLE]._changes.limit = self._changes_max

    def drain(self) -> set[Topic]:
        """Return the topics that have changed since the last call."""
        topics, self._topics = self._topics, {}
        return set(topics)

    def to_bytes(self) -> bytes:
        return b"".join(self.snapshot())

    def copy(self) -> Registry:
        """Return another replica, which is restored from a snapshot of this one."""
        copy = Registry(self._features)
        copy.restore(self.to_bytes())
        return copy

    def lookup(self, name: str, *, healthy: bool = True, tag: str | None = None) -> View:
        return self[SERVICE_TABLE].view(name, healthy=healthy).select(tag=tag)

    def node(self, name: str) -> NodeView | None:
        return self[SERVICE_TABLE].node(name)

    def nodes(self) -> tuple[NodeView, ...]:
        return self[SERVICE_TABLE].nodes()

    def get(self, key: str) -> KeyValue | None:
        return self[KEY_TABLE].get(key)

    def sessions(self) -> tuple[SessionRecord, ...]:
        return self[SESSION_TABLE].all()

    def session(self, session_id: str) -> SessionRecord | None:
        return self[SESSION_TABLE].get(session_id)

    def rules(self) -> ActiveAutopilotConfig | None:
        return self[AUTOPILOT_TABLE].get()

    def changes(self, name: str, after: int) -> tuple[Change, ...] | None:
        """Return the changes of a service after an index; `None`: they are forgotten."""
        found = self[SERVICE_TABLE].changes(BY_SERVICE, name, after)
        return (
            None if found is None else tuple(Change(one.index, one.kind, one.row) for one in found)
        )

    def delta(self, name: str, after: int | None) -> Delta:
        """Return what a subscriber to a service gets."""
        return Feed(self, SERVICE_TABLE.topic(BY_SERVICE, name)).delta(after)

    def key_delta(self, prefix: str, after: int | None) -> Delta:
        """Return what a subscriber to a prefix gets."""
        return Feed(self, KEY_TABLE.topic("prefix", prefix)).delta(after)
