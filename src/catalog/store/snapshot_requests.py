"""The requests that save and restore a snapshot of the whole registry, in chunks."""

from __future__ import annotations

from attrs import field, frozen

from catalog.limits import check_name
from catalog.rpc.needs import WRITE, need
from catalog.rpc.request import Answerer, Request, request
from catalog.store.command import Applied


@frozen
class SnapshotMark:
    """A snapshot that a server keeps for download."""

    token: str
    """Names the snapshot in `ReadSnapshot`: the server that keeps it, and a random text."""
    index: int
    """The last log entry that the snapshot contains."""
    size: int
    """The size in bytes."""
    sha256: bytes


@request(needs=need("acl", WRITE))
@frozen
class OpenSnapshot(Request[SnapshotMark]):
    """Take a snapshot of the whole catalog, and keep it for a minute after the last read."""


@request(needs=need("acl", WRITE))
@frozen
class ReadSnapshot(Request[bytes]):
    """Return a chunk of a snapshot that `OpenSnapshot` took."""

    token: str
    offset: int


@request(Answerer.LEADER, repeatable=False, needs=need("acl", WRITE))
@frozen
class RestoreChunk(Request[Applied]):
    """Append a chunk of a snapshot to the log; the last one replaces the catalog on all servers."""

    id: str = field(validator=check_name)
    """A random name that tells this restoration from others."""
    number: int
    """0 for the first chunk; each is accepted once, in order."""
    data: bytes
    sha256: bytes = b""
    """The checksum of the whole snapshot; only with the last chunk."""
