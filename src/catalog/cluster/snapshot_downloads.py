"""Snapshots on a server: taken, kept for download in chunks, and restored from chunks."""

from __future__ import annotations

import secrets
from hashlib import sha256
from typing import Final

import trio
from attrs import define, field

from catalog.errors import Overloaded
from catalog.rpc.errors import OtherServer
from catalog.rpc.request import answers
from catalog.store.command import Applied
from catalog.store.replica import StoreReplica
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES, AppendChunk
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk, SnapshotMark

SNAPSHOTS_MAX: Final = 2
"""Snapshots kept at the same time, each in memory."""
KEPT_SECONDS: Final = 60.0
"""A snapshot is kept for this time after the last read."""


@define
class Download:
    """A snapshot, and the time of the last read."""

    data: bytes
    read: float = field(factory=trio.current_time)


@define
class Snapshots:
    """Answers the requests about snapshots."""

    _replica: StoreReplica
    _downloads: dict[str, Download] = field(factory=dict)
    """The snapshots that are kept, by token."""

    @answers(OpenSnapshot)
    async def open(self, _request: OpenSnapshot) -> SnapshotMark:
        """Take a snapshot that contains every write acknowledged before, and keep it."""
        self._check_room()
        await self._replica.barrier()
        store = self._replica.store
        applied, chunks = store.applied, store.backup()
        data = await trio.to_thread.run_sync(b"".join, chunks)
        self._check_room()  # others may have been taken meanwhile
        token = f"{self._replica.server.id}/{secrets.token_hex(8)}"
        self._downloads[token] = Download(data)
        return SnapshotMark(token, applied, len(data), sha256(data).digest())

    @answers(ReadSnapshot)
    async def read(self, request: ReadSnapshot) -> bytes:
        """Return a chunk, and forget the snapshot after the last one.

        Raises:
            OtherServer: another server keeps it.
            ValueError: this server does not keep it any more, or the offset is beyond its end.

        """
        token, offset = request.token, request.offset
        server = token.rpartition("/")[0]
        if server != self._replica.server.id:
            raise OtherServer(server)
        held = self._downloads.get(token)
        if held is None or not 0 <= offset <= len(held.data):
            raise ValueError(
                "this server does not hold that snapshot, or it ends before the offset: begin again"
            )
        held.read = trio.current_time()
        if offset + SNAPSHOT_CHUNK_BYTES >= len(held.data):
            del self._downloads[token]
        return held.data[offset : offset + SNAPSHOT_CHUNK_BYTES]

    @answers(RestoreChunk)
    async def restore(self, request: RestoreChunk) -> Applied:
        """Append a chunk to the log."""
        chunk = AppendChunk.of(request.id, request.number, request.data, request.sha256)
        return await self._replica.propose(chunk)

    def _check_room(self) -> None:
        """Raise `Overloaded` unless there is room for one more snapshot."""
        now = trio.current_time()
        self._downloads = {
            token: one for token, one in self._downloads.items() if now - one.read < KEPT_SECONDS
        }
        if len(self._downloads) >= SNAPSHOTS_MAX:
            raise Overloaded(
                f"{SNAPSHOTS_MAX} snapshots are being fetched from this server: wait a minute"
            )
