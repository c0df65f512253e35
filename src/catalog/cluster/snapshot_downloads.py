"""Snapshots on a server: taken, kept for download in chunks, and restored from chunks."""

from __future__ import annotations

import secrets
from hashlib import sha256
from typing import Final

import trio
from attrs import Factory, define, field

from catalog.errors import Busy
from catalog.rpc.errors import OtherServer
from catalog.rpc.request import answers
from catalog.store.command import Applied
from catalog.store.replica import Replica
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
class SnapshotDownloads:
    """The snapshots by token."""

    _server: str
    """The name of this server."""
    _held: dict[str, Download] = field(factory=dict)

    def check_room(self) -> None:
        """Raise `Busy` unless there is room for one more."""
        now = trio.current_time()
        self._held = {
            token: one for token, one in self._held.items() if now - one.read < KEPT_SECONDS
        }
        if len(self._held) >= SNAPSHOTS_MAX:
            raise Busy(
                f"{SNAPSHOTS_MAX} snapshots are being fetched from this server: wait a minute"
            )

    def put(self, data: bytes, index: int) -> SnapshotMark:
        """Keep a snapshot for download."""
        self.check_room()
        token = f"{self._server}/{secrets.token_hex(8)}"
        self._held[token] = Download(data)
        return SnapshotMark(token, index, len(data), sha256(data).digest())

    def read(self, token: str, offset: int) -> bytes:
        """Return a chunk, and forget the snapshot after the last one.

        Raises:
            OtherServer: another server keeps it.
            ValueError: this server does not keep it any more, or the offset is beyond its end.

        """
        server = token.rpartition("/")[0]
        if server != self._server:
            raise OtherServer(server)
        held = self._held.get(token)
        if held is None or not 0 <= offset <= len(held.data):
            raise ValueError(
                "this server does not hold that snapshot, or it ends before the offset: begin again"
            )
        held.read = trio.current_time()
        if offset + SNAPSHOT_CHUNK_BYTES >= len(held.data):
            del self._held[token]
        return held.data[offset : offset + SNAPSHOT_CHUNK_BYTES]


@define
class Snapshots:
    """Answers the requests about snapshots."""

    _replica: Replica
    _downloads: SnapshotDownloads = field(
        default=Factory(lambda self: SnapshotDownloads(self._replica.server.id), takes_self=True)
    )

    @answers(OpenSnapshot)
    async def open(self, _request: OpenSnapshot) -> SnapshotMark:
        """Take a snapshot that contains every write acknowledged before."""
        self._downloads.check_room()
        await self._replica.barrier()
        store = self._replica.store
        applied, chunks = store.applied, store.snapshot()
        data = await trio.to_thread.run_sync(b"".join, chunks)
        return self._downloads.put(data, applied)

    @answers(ReadSnapshot)
    async def read(self, request: ReadSnapshot) -> bytes:
        """Return a chunk of a snapshot."""
        return self._downloads.read(request.token, request.offset)

    @answers(RestoreChunk)
    async def restore(self, request: RestoreChunk) -> Applied:
        """Append a chunk to the log."""
        chunk = AppendChunk.of(request.id, request.number, request.data, request.sha256)
        return await self._replica.propose(chunk)
