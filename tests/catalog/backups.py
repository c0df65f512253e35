"""Saving and restoring the state of a registry, by the kernel's requests alone."""

from __future__ import annotations

from hashlib import sha256

from catalog.node.client import Registry
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk


async def save(registry: Registry) -> bytes:
    """Return an image of the state."""
    mark, image = await registry.ask(OpenSnapshot()), b""
    while len(image) < mark.size:
        image += await registry.ask(ReadSnapshot(mark.token, len(image)))
    return image


async def restore(registry: Registry, image: bytes) -> int:
    """Replace the state with a small image, and return the index of that entry."""
    assert len(image) <= SNAPSHOT_CHUNK_BYTES
    applied = await registry.ask(RestoreChunk("backup", 0, image, sha256(image).digest()))
    assert applied.ok, applied
    return applied.index
