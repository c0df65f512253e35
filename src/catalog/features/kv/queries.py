"""The queries about keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

from catalog.features.kv.delays import LOCK_DELAYS
from catalog.features.kv.table import KEY_TABLE
from catalog.features.kv.values import KeyValue, check_key
from catalog.limits import check_text
from catalog.rpc.needs import FILTERED, READ, WRITE, need
from catalog.rpc.request import request
from catalog.store.query import QueryRequest

if TYPE_CHECKING:
    from catalog.store.content import Store


@request(needs=need("key", READ, "key"))
@frozen
class Get(QueryRequest[KeyValue | None]):
    """Return a key with its value."""

    key: str = field(validator=check_key)

    def run(self, db: Store) -> KeyValue | None:
        """See `Query.run`."""
        return db[KEY_TABLE].get(self.key)


@request(needs=need("key", WRITE, "key"))
@frozen
class IsDelayed(QueryRequest[bool]):
    """Return true during the lock delay of a key."""

    key: str = field(validator=check_key)

    def run(self, db: Store) -> bool:
        """See `Query.run`."""
        return bool(db[LOCK_DELAYS].remaining_ms(self.key))


@request(needs=FILTERED)
@frozen
class Keys(QueryRequest[tuple[str, ...]]):
    """Return the keys that start with a prefix."""

    prefix: str = field(default="", validator=check_text)
    separator: str = field(default="", kw_only=True, validator=check_text)
    """Return each key only up to the first separator after the prefix, without duplicates."""

    def rolled_up(self, keys: tuple[str, ...]) -> tuple[str, ...]:
        """Apply `separator` to those keys under the prefix that the caller may read."""
        if not self.caller.reads_all("key"):
            keys = tuple(key for key in keys if self.caller.may_read("key", key))
        if not self.separator:
            return keys
        parts = (key.removeprefix(self.prefix).partition(self.separator) for key in keys)
        return tuple(dict.fromkeys(self.prefix + name + separator for name, separator, _ in parts))

    def run(self, db: Store) -> tuple[str, ...]:
        """See `Query.run`."""
        return self.rolled_up(db[KEY_TABLE].keys(self.prefix))


@request(needs=FILTERED)
@frozen
class Items(QueryRequest[tuple[KeyValue, ...]]):
    """Return the keys that start with a prefix, with their values."""

    prefix: str = field(default="", validator=check_text)

    def run(self, db: Store) -> tuple[KeyValue, ...]:
        """See `Query.run`."""
        return db[KEY_TABLE].items(self.prefix)
