"""Conformance checks for `Storage` implementations.

Run them against your own storage like this::

    @pytest.mark.parametrize("check", STORAGE_CHECKS, ids=lambda check: check.__name__)
    async def test_my_storage(check: StorageCheck, tmp_path: Path) -> None:
        await check(lambda: MyStorage(tmp_path))

Each check takes a factory, and each call to the factory represents a restart. It must return a
storage backed by the same data, which the check loads, uses and closes.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import TypeAlias

from quorum._core.effects import Persist, Trim
from quorum._core.events import Recovered
from quorum._core.messages import Entries, Index, Members, NodeId, SnapshotMark, Term
from quorum.codec import pack_mark
from quorum.errors import StorageError
from quorum.storage import SPARE_SNAPSHOTS_MAX, Storage, check_complete

StorageFactory: TypeAlias = Callable[[], Storage]
"""A function that creates a storage backed by the same data each time, as after a restart."""

StorageCheck: TypeAlias = Callable[[StorageFactory], Awaitable[None]]
"""An async function that checks one rule of the `Storage` contract and raises on violation."""


def entries(first: Index, *terms: Term) -> Entries:
    """Return a run whose payloads contain their index and term."""
    payloads = tuple(f"{index}@{term}".encode() for index, term in enumerate(terms, first))
    return Entries(first, terms, tuple(10 * term for term in terms), bytes(len(terms)), payloads)


def write(
    run: Entries | None = None,
    *,
    term: Term = 1,
    vote: NodeId | None = None,
    reset: SnapshotMark | None = None,
    ticket: int = 1,
) -> Persist:
    """Build a `Persist` with defaults."""
    return Persist(ticket, term, vote, run, reset)


async def reopened(make: StorageFactory) -> Recovered:
    """Reopen the storage and return the recovered state."""
    storage = make()
    try:
        return await storage.load()
    finally:
        await storage.close()


async def recovered_after(make: StorageFactory, *batches: Sequence[Persist]) -> Recovered:
    """Load, persist these batches, close; return what a restart finds."""
    storage = make()
    await storage.load()
    for batch in batches:
        await storage.persist(batch)
    await storage.close()
    return await reopened(make)


async def content(storage: Storage, mark: SnapshotMark) -> bytes:
    """Read a whole snapshot in small pieces."""
    snapshot = await storage.open_snapshot(mark)
    pieces = [await snapshot.read(offset, 3) for offset in range(0, snapshot.size, 3)]
    snapshot.close()
    return b"".join(pieces)


async def readable(storage: Storage, *marks: SnapshotMark) -> list[SnapshotMark]:
    """Return the subset of these snapshots that the storage contains."""
    found = []
    for mark in marks:
        with suppress(StorageError):
            (await storage.open_snapshot(mark)).close()
            found.append(mark)
    return found


async def is_complete(make: StorageFactory) -> None:
    """The storage has each method and attribute of `Storage`."""
    storage = make()
    check_complete(storage)
    await storage.load()
    await storage.close()


async def keeps_a_server_id(make: StorageFactory) -> None:
    """A storage has a random ID from its first load on, by which a lost disk is recognized."""
    server_id = (await reopened(make)).server_id
    assert re.fullmatch("[0-9a-f]{16,32}", server_id), (
        f"the server ID is {server_id!r}: draw it with `new_server_id` when the storage is created"
    )
    found = await recovered_after(make, [write(entries(1, 1))])
    assert found.server_id == server_id, "the server ID must be the same after a restart"


async def keeps_the_applied_record(make: StorageFactory) -> None:
    """`save_applied` replaces all of the record, and `note_applied` only its beginning."""

    async def restart(storage: Storage, expected: bytes) -> Storage:
        await storage.close()
        storage = make()
        await storage.load()
        found = await storage.load_applied()
        assert found == expected, f"the applied record is {found!r}, and must be {expected!r}"
        return storage

    storage = make()
    await storage.load()
    storage = await restart(storage, b"")
    await storage.save_applied(b"a short record")
    await storage.save_applied(b"one, and the rest")
    storage = await restart(storage, b"one, and the rest")
    await storage.save_applied(b"two, and the rest")
    storage.note_applied(b"six")
    await storage.sync_applied()
    storage.note_applied(b"ten")
    storage = await restart(storage, b"ten, and the rest")
    await storage.close()


async def keeps_the_whole_mark(make: StorageFactory) -> None:
    """After a trim, only the snapshot's mark has the members, their IDs and the version."""
    members = Members(["a"], learners=["b"], cluster_id="c" * 16, server_ids=[("a", "a" * 16)])
    mark = SnapshotMark(2, 1, stamp=10, members=members, members_index=1, version=3)
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    await storage.save_snapshot(mark, b"two")
    await storage.trim(Trim(mark, 3, 1))
    await storage.close()
    found = (await reopened(make)).mark
    assert pack_mark(found) == pack_mark(mark), "store marks with `quorum.codec.pack_mark`"


async def begins_empty(make: StorageFactory) -> None:
    """A new storage has no term, no vote and no entries, and says so again after a restart."""
    first = await reopened(make)
    assert (first.term, first.vote, len(first.entries)) == (0, None, 0)
    assert (first.mark.index, first.entries.first, first.base_term) == (0, 1, 0)
    assert first == await reopened(make)


async def keeps_term_vote_and_entries(make: StorageFactory) -> None:
    """A restart recovers the term, the vote and the entries of all batches, in order."""
    run = Entries(1, (1, 1, 2), (5, 6, 6), b"\x01\x02\x00", (b"", b'{"a":1}', bytes(3000)))
    found = await recovered_after(
        make, [write(run, term=2, vote="b")], [write(entries(4, 3), term=3)]
    )
    assert (found.term, found.vote) == (3, None)
    assert list(found.entries) == [*run, *entries(4, 3)]


async def keeps_the_newest_hard_state_of_a_batch(make: StorageFactory) -> None:
    """Several writes in one batch are done in order; the last term and vote count."""
    batch = [write(entries(1, 1), vote="a"), write(term=2), write(entries(2, 2), term=2, vote="c")]
    found = await recovered_after(make, batch)
    assert (found.term, found.vote, found.entries) == (2, "c", entries(1, 1, 2))


async def replaces_what_overlaps(make: StorageFactory) -> None:
    """Entries replace everything from their first index on, be it in one batch or in two."""
    found = await recovered_after(
        make,
        [write(entries(1, 1, 1, 1, 1))],
        [write(entries(3, 2, 2), term=2), write(entries(4, 3), term=3)],
    )
    assert entries(1, 1, 1, 2, 3) == found.entries
    found = await recovered_after(make, [write(entries(1, 4), term=4)])
    assert entries(1, 4) == found.entries


async def replaces_back_and_forth(make: StorageFactory) -> None:
    """An index written in term 1, 2 and 3 holds term 3, whatever was acknowledged between."""
    batches = [[write(entries(1, term), term=term, ticket=term)] for term in (1, 2, 3)]
    assert entries(1, 3) == (await recovered_after(make, *batches)).entries


async def refuses_a_gap(make: StorageFactory) -> None:
    """Entries that do not follow the log are refused, and nothing of them is kept."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1))])
    with suppress(ValueError, StorageError):
        await storage.persist([write(entries(3, 1))])
        raise AssertionError("a gap in the log was accepted")
    await storage.close()
    assert entries(1, 1) == (await reopened(make)).entries


async def trims(make: StorageFactory) -> None:
    """A trim activates a snapshot and forgets the log before its tail."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1, 2, 2), term=2)])
    mark = SnapshotMark(3, 2, 20)
    await storage.save_snapshot(mark, b"three")
    await storage.trim(Trim(mark, 3, 1))
    await storage.persist([write(entries(5, 2), term=2)])
    assert await content(storage, mark) == b"three"
    await storage.close()
    found = await reopened(make)
    assert (found.mark, found.base_term, found.entries) == (mark, 1, entries(3, 2, 2, 2))


async def keeps_the_older_snapshot_active(make: StorageFactory) -> None:
    """A snapshot that was only saved does not become active, even after a restart."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    older = SnapshotMark(1, 1)
    newer = SnapshotMark(2, 1)
    await storage.save_snapshot(older, b"one")
    await storage.trim(Trim(older, 1, 0))
    await storage.save_snapshot(newer, b"two")
    assert await content(storage, newer) == b"two"
    await storage.close()
    storage = make()
    found = await storage.load()
    assert (found.mark, found.entries) == (older, entries(1, 1, 1))
    assert await content(storage, older) == b"one"
    await storage.close()


async def deletes_replaced_snapshots(make: StorageFactory) -> None:
    """When a snapshot becomes active, by a trim or by a reset, the older ones are deleted."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    own = SnapshotMark(1, 1)
    received = SnapshotMark(9, 1)
    last = SnapshotMark(20, 1)
    await storage.save_snapshot(own, b"own")
    await storage.trim(Trim(own, 1, 0))
    for mark in (received, last):
        incoming = await storage.receive_snapshot(mark)
        await incoming.save()
        await storage.persist([write(reset=mark)])
    assert [last] == await readable(storage, own, received, last)
    await storage.close()


async def keeps_few_snapshots_that_are_not_used(make: StorageFactory) -> None:
    """Snapshots that were saved and never became active do not pile up."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, *[1] * 10))])
    marks = [SnapshotMark(index, 1) for index in range(1, 11)]
    for mark in marks:
        await storage.save_snapshot(mark, b"never used")
    kept = await readable(storage, *marks)
    assert marks[-1] in kept, "the newest one may still become active"
    assert len(kept) <= SPARE_SNAPSHOTS_MAX
    await storage.close()


async def keeps_snapshots_that_come_in_chunks(make: StorageFactory) -> None:
    """A chunked snapshot can be read from any offset, even after it was deleted."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    older = SnapshotMark(1, 1)
    newer = SnapshotMark(2, 1)
    await storage.save_snapshot(older, iter([b"", b"on", b"e" * 100_000]))
    await storage.trim(Trim(older, 1, 0))
    await storage.save_snapshot(newer, ())
    snapshot = await storage.open_snapshot(older)
    await storage.trim(Trim(newer, 2, 1))
    assert (snapshot.size, await snapshot.read(1, 3)) == (100_002, b"nee")
    assert await snapshot.read(100_001, 9) == b"e"
    snapshot.close()
    assert await content(storage, newer) == b""
    await storage.close()


async def leaves_all_as_it_was_when_chunks_fail(make: StorageFactory) -> None:
    """If the chunk iterator raises, no snapshot is saved and the storage stays usable."""

    def broken() -> Iterator[bytes]:
        yield b"begun"
        raise LookupError("the maker's own")

    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    older = SnapshotMark(1, 1)
    newer = SnapshotMark(2, 1)
    await storage.save_snapshot(older, b"one")
    await storage.trim(Trim(older, 1, 0))
    with suppress(LookupError):
        await storage.save_snapshot(newer, broken())
        raise AssertionError("the error of the chunks was lost")
    assert not await readable(storage, newer), "half a snapshot was kept"
    await storage.persist([write(entries(3, 1))])
    await storage.close()
    found = await reopened(make)
    assert (found.mark, found.entries) == (older, entries(1, 1, 1, 1))


async def keeps_snapshots_that_come_in_pieces(make: StorageFactory) -> None:
    """An incoming snapshot exists only after `save`; a discarded one never does."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    mark = SnapshotMark(1, 1)
    other = SnapshotMark(2, 1)
    incoming = await storage.receive_snapshot(mark)
    discarded = await storage.receive_snapshot(mark)
    for piece in (b"on", b"", b"e" * 1_000):
        await incoming.write(piece)
        await discarded.write(b"x")
    assert (incoming.size, discarded.size) == (1_002, 3)
    assert not await readable(storage, mark), "a snapshot is there before it is saved"
    await incoming.save()
    for _ in range(2):
        incoming.discard()
        discarded.discard()
    await storage.trim(Trim(mark, 1, 0))
    assert await content(storage, mark) == b"on" + b"e" * 1_000
    left = await storage.receive_snapshot(other)
    await left.write(b"never saved")
    await storage.close()
    found = await reopened(make)
    assert (found.mark, found.entries) == (mark, entries(1, 1, 1))


async def resets(make: StorageFactory) -> None:
    """A reset empties the log and begins it after the snapshot, in one write with new entries."""
    storage = make()
    await storage.load()
    await storage.persist([write(entries(1, 1, 1))])
    mark = SnapshotMark(9, 4)
    await storage.save_snapshot(mark, b"nine")
    await storage.persist([write(entries(10, 5), term=5, reset=mark)])
    await storage.trim(Trim(SnapshotMark(1, 1), 1, 0))  # overtaken: it changes nothing
    assert await content(storage, mark) == b"nine"
    await storage.close()
    found = await reopened(make)
    assert (found.mark, found.base_term, found.entries) == (mark, 4, entries(10, 5))


async def refuses_snapshots_that_are_not_there(make: StorageFactory) -> None:
    """A snapshot that was never saved is neither loaded nor activated."""
    storage = make()
    await storage.load()
    mark = SnapshotMark(1, 1)
    await storage.persist([write(entries(1, 1))])
    for call in (storage.open_snapshot(mark), storage.trim(Trim(mark, 2, 1))):
        try:
            await call
        except StorageError:
            continue
        raise AssertionError("a snapshot that was never saved was found")
    await storage.close()
    assert (await reopened(make)).mark.index == 0


async def writes_at_once_or_not_at_all(make: StorageFactory) -> None:
    """`persist_nowait` has either made an order durable, or left it to `persist`."""
    storage = make()
    await storage.load()
    for index in range(1, 6):
        effect = write(entries(index, 1))
        if not storage.persist_nowait(effect):
            await storage.persist([effect])
    await storage.close()
    assert entries(1, 1, 1, 1, 1, 1) == (await reopened(make)).entries


STORAGE_CHECKS: tuple[StorageCheck, ...] = (
    is_complete,
    keeps_a_server_id,
    keeps_the_applied_record,
    keeps_the_whole_mark,
    begins_empty,
    keeps_term_vote_and_entries,
    keeps_the_newest_hard_state_of_a_batch,
    replaces_what_overlaps,
    replaces_back_and_forth,
    refuses_a_gap,
    trims,
    keeps_the_older_snapshot_active,
    deletes_replaced_snapshots,
    keeps_few_snapshots_that_are_not_used,
    keeps_snapshots_that_come_in_chunks,
    keeps_snapshots_that_come_in_pieces,
    leaves_all_as_it_was_when_chunks_fail,
    resets,
    refuses_snapshots_that_are_not_there,
    writes_at_once_or_not_at_all,
)
"""The checks that each `Storage` must pass."""
