"""The subscription to the keys under a prefix."""

from __future__ import annotations

from catalog._calls.read_options import Following, ReadOptions
from catalog._client.base import BaseCatalog
from catalog._client.subscriptions import BaseSubscription
from catalog._registry.calls import Reply
from catalog._registry.keys.part import Keys
from catalog._registry.keys.values import KeyChange, KeyValue
from catalog._registry.services.values import ChangeKind


class KeySubscription(BaseSubscription[KeyValue, tuple[KeyValue, ...], KeyChange]):
    """An asynchronous iterator over the keys under a prefix: all of them, then each change.

    If a key changes several times between responses, only the last change is reported. A later
    tuple of all keys replaces everything before it.
    """

    def __init__(self, prefix: str, catalog: BaseCatalog) -> None:
        super().__init__(f"keys under {prefix!r}", catalog.random)
        self.prefix: str = prefix
        self._catalog = catalog

    @property
    def view(self) -> tuple[KeyValue, ...]:
        """The last known keys, sorted. Empty before the first response; never moves backwards."""
        return self._rows

    async def _fetch(self, options: ReadOptions) -> Reply[tuple[KeyValue, ...]]:
        return await self._catalog.query(options, Keys.tree, self.prefix)

    async def _fetch_next(self) -> Reply[tuple[KeyValue, ...]]:
        # After an outage, no result counts as known, so that the query is answered at once.
        options = Following(after=self.index, is_known=lambda _: self.connected)
        return await self._fetch(options)

    def _key_of(self, row: KeyValue) -> str:
        return row.key

    def _to_change_events(self, changes: list[tuple[ChangeKind, KeyValue]]) -> list[KeyChange]:
        events = [self._event_of(kind, row) for kind, row in changes]
        return sorted(events, key=lambda event: (event.index, event.key))

    def _event_of(self, kind: ChangeKind, row: KeyValue) -> KeyChange:
        if kind is ChangeKind.REMOVED:  # the index of the deletion itself is unknown
            return KeyChange(self.index, row.key, entry=None)
        return KeyChange(row.modify_index, row.key, row)
