"""Keys with their values.

A session can hold a key as a lock. Locks are advisory: any client can write or delete a held key.
"""

from __future__ import annotations

from attrs import frozen

from catalog import Caller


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
class KeyChange:
    """A key was written or deleted."""

    index: int
    key: str
    entry: KeyValue | None
    """The key as it is now; `None` if it was deleted."""
