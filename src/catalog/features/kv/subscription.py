"""The subscription to the keys under a prefix."""

from __future__ import annotations

from collections.abc import Iterable

from catalog.features.kv.values import KeyChange, KeyValue
from catalog.store.changes import ChangeKind, RowChange
from catalog.watch.subscriptions import BaseSubscription


class KeySubscription(BaseSubscription[KeyValue, tuple[KeyValue, ...], KeyChange]):
    """An asynchronous iterator over the keys under a prefix: all of them, then each change.

    Of several changes of a key since the last answer only the last one is reported. A later tuple
    of all keys replaces everything before it.
    """

    @property
    def prefix(self) -> str:
        """The beginning of the keys."""
        return self._watch.value

    @property
    def view(self) -> tuple[KeyValue, ...]:
        """The last known keys, sorted; none before the first answer. It never goes back in time."""
        return self._copy.rows

    def _present(self, changes: Iterable[RowChange[KeyValue]]) -> list[KeyChange]:
        found = [
            KeyChange(one.index, one.row.key, None)
            if one.kind is ChangeKind.REMOVED
            else KeyChange(one.row.modify_index, one.row.key, one.row)
            for one in changes
        ]
        return sorted(found, key=lambda change: (change.index, change.key))
