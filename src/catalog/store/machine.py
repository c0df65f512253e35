"""Presents a `ReplicatedStore` to Raft as a state machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from catalog.store.command import Applied
from catalog.store.snapshot import HEADER
from catalog.store.store import ReplicatedStore
from quorum import Entries, StateMachine


class StoreMachine(StateMachine):
    """The state machine of a `ReplicatedStore`.

    The store does not inherit itself, because it has a version for each feature, and the commands
    that get it as `db` need none of a state machine's options.
    """

    confidential = True
    """Commands contain secrets, so `quorum` must not show them in the server's log."""
    digest_format = HEADER
    """Servers compare their states also during a rolling upgrade, unless this has changed."""

    def __init__(self, db: ReplicatedStore) -> None:
        self._db = db

    def apply(self, entries: Entries) -> Sequence[Applied]:
        """See `ReplicatedStore.apply`."""
        return self._db.apply(entries)

    def snapshot(self) -> Iterator[bytes]:
        """See `ReplicatedStore.snapshot`."""
        return self._db.snapshot()

    def restore(self, snapshot: bytes) -> None:
        """See `ReplicatedStore.restore`."""
        self._db.restore(snapshot)

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `ReplicatedStore.restore_chunks`."""
        return self._db.restore_chunks(chunks)

    def state_digest(self) -> bytes | Iterator[bytes]:
        """See `ReplicatedStore.state_digest`."""
        return self._db.state_digest()

    def after_recovery(self, index: int, stamp: int) -> None:
        """See `ReplicatedStore.after_recovery`."""
        self._db.after_recovery(index, stamp)
