"""Keys with their values.

A session can hold a key as a lock. Locks are advisory: any client can write or delete a held key.
"""

from __future__ import annotations

from attrs import frozen

from catalog.rpc.needs import Caller


@frozen
class FencingToken:
    """Proof of a lock. The protected resource refuses a lower `lock_index` than it has seen."""

    key: str
    lock_index: int
    """Increases with each new holder, also if the key was deleted in between."""
    session: str


@frozen
class KeyValue:
    """A key with its value and its holder."""

    key: str
    value: bytes
    flags: int = 0
    """A number for the application's own use."""
    create_index: int = 0
    modify_index: int = 0
    lock_index: int = 0
    """Counts the acquisitions of the key."""
    session: str = ""
    """The session that holds the key; empty if none does."""

    @property
    def token(self) -> FencingToken:
        """The fencing token of the present holder."""
        return FencingToken(self.key, self.lock_index, self.session)

    def visible_to(self, caller: Caller) -> KeyValue | None:
        """See `Caller.visible`."""
        return self if caller.may_read("key", self.key) else None


@frozen
class KeyDelta:
    """The changes under a prefix after `since`, up to and including `index`.

    Each changed key is listed once, as it is at `index`, without the values that it had in between.
    """

    since: int
    index: int
    prefix: str
    changed: tuple[KeyValue, ...]
    """The changed keys, in the order of their last change."""
    deleted: tuple[tuple[str, int], ...] = ()
    """Deleted keys, with the indexes of their deletion, in that order; none if `whole`."""
    whole: bool = False
    """True if `changed` has all keys under the prefix, and replaces what the reader has."""


@frozen
class KeyChange:
    """A key was written or deleted."""

    index: int
    key: str
    entry: KeyValue | None
    """The key as it is now; `None` if it was deleted."""
