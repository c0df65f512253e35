"""The commands about keys, and the rules for keys that sessions hold as locks.

Any session can acquire a key without a holder. This increases the key's lock index, which is part
of the fencing token. The holder can acquire the key again to change its value.

The commands that begin with `Read` and `Expect` are meant as steps of transactions. The others
return their key without its value; `PutKey` does so only in a transaction.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Final

from attrs import Attribute, field, frozen

from catalog.features.kv.delays import LOCK_DELAYS
from catalog.features.kv.table import KEY_TABLE
from catalog.registry.keys.values import KeyValue, check_flags, check_key, check_value
from catalog.features.sessions.table import require_session
from catalog.limits import check_index, check_name, check_text
from catalog.needs import READ, WRITE, Need
from catalog.unchecked import evolve_unchecked
from catalog.store.command import Command, Refusal, Refuse, check_cas

if TYPE_CHECKING:
    from catalog.store.content import Store

# The codes of refusals.
UNKNOWN_KEY: Final = "unknown key"
LOCKED: Final = "locked"
"""Another session holds the key."""
LOCK_DELAYED: Final = "lock delayed"
"""The lock-delay of the last holder's session is not over."""
NOT_HOLDER: Final = "not the holder"


@frozen
class PutKey(Command[KeyValue | None]):
    """Write a key; its holder stays the same."""

    key: str = field(validator=check_key)
    value: bytes = field(validator=check_value)
    flags: int = field(default=0, kw_only=True, validator=check_flags)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """Compared with the key's modify index."""

    def apply(self, db: Store) -> KeyValue | None:
        """See `Command.apply`."""
        keys = db[KEY_TABLE]
        check_cas(self.cas, keys.get(self.key), "key %r", self.key)
        entry = keys.write(self.key, self.value, self.flags)
        return _without_value(entry) if db.in_transaction else None

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", WRITE, self.key),)


def _check_prefix(self: DeleteKey, attribute: Attribute[Any], value: object) -> None:
    if value != "" or not self.recurse:
        check_key(self, attribute, value)


@frozen
class DeleteKey(Command[None]):
    """Delete a key, or all keys that start with it; unknown keys are not an error."""

    key: str = field(validator=_check_prefix)
    """With `recurse` this is a prefix, and the empty one matches all keys."""
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    recurse: bool = field(default=False, kw_only=True)

    def __attrs_post_init__(self) -> None:
        if self.recurse and self.cas is not None:
            raise ValueError("DeleteKey: cas compares one key, recurse deletes many; use one")

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        keys = db[KEY_TABLE]
        if self.recurse:
            keys.remove_prefix(self.key)
        elif (old := keys.get(self.key)) is not None:
            check_cas(self.cas, old, "key %r", self.key)
            keys.remove(self.key)

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", WRITE, self.key, below=self.recurse),)


@frozen
class Acquire(Command[KeyValue]):
    """Write a key and hold it, if no other session does."""

    key: str = field(validator=check_key)
    value: bytes = field(validator=check_value)
    session: str = field(validator=check_name)
    flags: int = field(default=0, kw_only=True, validator=check_flags)

    def apply(self, db: Store) -> KeyValue:
        """See `Command.apply`."""
        require_session(db, self.session)
        keys, key = db[KEY_TABLE], self.key
        old = keys.get(key)
        if old is not None and old.session == self.session:
            return _without_value(keys.write(key, self.value, self.flags))
        if old is not None and old.session:
            raise Refuse(
                f"key {key!r} is held by session {old.session!r}: wait until it changes, then try "
                f"again",
                LOCKED,
            )
        if remaining := db[LOCK_DELAYS].remaining_ms(key):
            raise Refuse(
                f"the session that held key {key!r} ended, and its lock-delay lasts for another "
                f"{remaining} ms: try again then",
                LOCK_DELAYED,
            )
        lock = keys.next_lock(key)
        entry = keys.write(key, self.value, self.flags, session=self.session, lock_index=lock)
        return _without_value(entry)

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", WRITE, self.key),)


@frozen
class Release(Command[KeyValue]):
    """Write a key that the session holds, and release it without a lock-delay."""

    key: str = field(validator=check_key)
    value: bytes = field(validator=check_value)
    session: str = field(validator=check_name)
    flags: int = field(default=0, kw_only=True, validator=check_flags)

    def apply(self, db: Store) -> KeyValue:
        """See `Command.apply`."""
        keys = db[KEY_TABLE]
        old = keys.get(self.key)
        if old is None or old.session != self.session:
            text = f"key {self.key!r} is not held by session {self.session!r}"
            raise Refuse(text, NOT_HOLDER)
        return _without_value(keys.write(self.key, self.value, self.flags, session=""))

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", WRITE, self.key),)


@frozen
class ReadKey(Command[KeyValue | None]):
    """Read a key with its value."""

    reads_only: ClassVar[bool] = True

    key: str = field(validator=check_key)
    required: bool = True
    """False if the transaction may go on without the key."""

    def apply(self, db: Store) -> KeyValue | None:
        """See `Command.apply`."""
        entry = db[KEY_TABLE].get(self.key)
        if entry is None and self.required:
            raise Refuse(f"key {self.key!r} does not exist", UNKNOWN_KEY)
        return entry

    def needs(self, _db: Store) -> Iterable[Need]:
        """Need the permission only where a hidden key would be taken for an absent one."""
        return () if self.required else (Need("key", READ, self.key),)

    def result_bytes(self, result: KeyValue) -> int:
        """See `Command.result_bytes`."""
        return len(result.key) + len(result.value)


@frozen
class ReadTree(Command[tuple[KeyValue, ...]]):
    """Read all keys under a prefix, with their values."""

    reads_only: ClassVar[bool] = True

    prefix: str = field(default="", validator=check_text)

    def apply(self, db: Store) -> tuple[KeyValue, ...]:
        """See `Command.apply`."""
        return db[KEY_TABLE].items(self.prefix)

    def needs(self, _db: Store) -> Iterable[Need]:
        """Need nothing: the result has only what the caller may read."""
        return ()

    def result_bytes(self, result: tuple[KeyValue, ...]) -> int:
        """See `Command.result_bytes`."""
        return sum(len(one.key) + len(one.value) for one in result)


@frozen
class ExpectIndex(Command[KeyValue | None]):
    """Expect that a key was last changed at this index."""

    reads_only: ClassVar[bool] = True

    key: str = field(validator=check_key)
    index: int

    def apply(self, db: Store) -> KeyValue | None:
        """See `Command.apply`."""
        entry = db[KEY_TABLE].get(self.key)
        check_cas(self.index, entry, "key %r", self.key)
        return entry and _without_value(entry)

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", READ, self.key),)


@frozen
class ExpectHolder(Command[KeyValue]):
    """Expect that this session holds a key."""

    reads_only: ClassVar[bool] = True

    key: str = field(validator=check_key)
    session: str = field(validator=check_name)

    def apply(self, db: Store) -> KeyValue:
        """See `Command.apply`."""
        entry = db[KEY_TABLE].get(self.key)
        if entry is None or entry.session != self.session:
            raise Refuse(f"key {self.key!r} is not held by session {self.session!r}", NOT_HOLDER)
        return _without_value(entry)

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", READ, self.key),)


@frozen
class ExpectAbsent(Command[None]):
    """Expect that a key does not exist."""

    reads_only: ClassVar[bool] = True

    key: str = field(validator=check_key)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        if db[KEY_TABLE].get(self.key) is not None:
            raise Refuse(f"key {self.key!r} exists", Refusal.CONFLICT)

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("key", READ, self.key),)


def _without_value(entry: KeyValue) -> KeyValue:
    return evolve_unchecked(entry, value=b"")
