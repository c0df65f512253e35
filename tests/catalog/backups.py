"""Backups in memory. `Registry.backup` waits for a thread, during which virtual time runs on."""

from __future__ import annotations

from catalog.cluster import backup_file
from catalog.client.base import Registry


async def save(registry: Registry) -> bytes:
    """Return the contents of a backup file."""
    return b"".join([part async for part in backup_file.save(registry.ask)])


async def restore(registry: Registry, data: bytes) -> int:
    """Replace the state with a backup, and return the index of that entry."""
    return await backup_file.restore(registry.ask, backup_file.unpack(data).image)
