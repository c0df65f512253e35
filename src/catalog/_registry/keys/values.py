"""Keys with their values.

A session can hold a key as a lock. Locks are advisory: any client can write or delete a held key.
"""

from __future__ import annotations

from attrs import frozen

import quorum
from catalog._cluster.callers import Caller
from catalog.limits import VALUE_BYTES_MAX

KEY_CHARS_MAX = 1024
FLAGS_LIMIT = 2**64
"""Flags are an unsigned 64-bit integer, as in Consul."""


def check_key(key: object) -> None:
    """Reject a key that is not a string, is empty, or is too long."""
    if not isinstance(key, str):
        raise TypeError(f"a key must be a str, not {key!r}")
    if not 0 < len(key) <= KEY_CHARS_MAX:
        raise ValueError(f"a key has 1 to {KEY_CHARS_MAX} characters, not {len(key)}")


def check_write(key: str, value: object, flags: int, cas: int | None = None) -> None:
    """Validate the arguments of a write."""
    check_key(key)
    if not isinstance(value, bytes):
        raise TypeError(f"a value must be bytes, not {type(value).__name__}")
    if len(value) > VALUE_BYTES_MAX:
        raise ValueError(
            f"a value has at most {VALUE_BYTES_MAX} bytes, not {len(value)}; store it elsewhere, "
            f"and write its address to the key"
        )
    if not 0 <= flags < FLAGS_LIMIT:
        raise ValueError(f"flags must be an unsigned 64-bit int, not {flags!r}")
    _check_cas(cas)


def check_deletion(key: str, cas: int | None, *, recurse: bool) -> None:
    """Validate the arguments of a deletion."""
    deletes_all_keys = recurse and key == ""
    if not deletes_all_keys:
        check_key(key)
    if recurse and cas is not None:
        raise ValueError("cas compares one key, recurse deletes many; use one")
    _check_cas(cas)


def _check_cas(cas: int | None) -> None:
    if cas is not None and cas < 0:
        raise ValueError(f"cas must be None (always), 0 (if absent) or an index, not {cas!r}")


@frozen
class FencingToken:
    """Proof of holding a lock.

    The protected resource must reject any `lock_index` lower than the highest it has seen.
    """

    key: str
    lock_index: int
    """Increases with each new holder, even if the key was deleted in between."""
    session: str


@frozen
class KeyValue(quorum.Immutable):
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
        """The fencing token of the current holder."""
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
