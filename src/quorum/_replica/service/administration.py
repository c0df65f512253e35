"""The requests of operators: membership changes, transfers, upgrades and backups."""

from __future__ import annotations

from typing import Any

from quorum._core.messages import Index
from quorum._replica.service.gate import Authorizer
from quorum._server.server import (
    Server,
    open_current_snapshot,
)
from quorum.codec import pack_mark
from quorum.errors import (
    Overloaded,
    ProtocolError,
    Unavailable,
)
from quorum.net._connection import Connection
from quorum.storage import CHUNK_BYTES, StoredSnapshot


class Administration:
    """Serves the operators of one server."""

    def __init__(self, server: Server, authorizer: Authorizer) -> None:
        self._server = server
        self._authorizer = authorizer
        self._backups: dict[Connection, tuple[Index, StoredSnapshot]] = {}
        """The open snapshot of each client that is taking a backup, and its index."""
        self.awaiting_snapshot: set[Connection] = set()
        """The clients for whose backup a snapshot is being taken."""

    async def perform(self, request: list[Any], connection: Connection) -> Any:
        """Check the token of a request, and return its result."""
        match request:
            case ["change", str(old), str(new), str(address), str(token), bool(in_doubt)]:
                await self._authorizer.check_operator(token)
                return await self._change_members(old, new, address, in_doubt=in_doubt)
            case ["transfer", str(to), str(token)]:
                await self._authorizer.check_operator(token)
                return await self._server.transfer_leadership(to or None)
            case ["upgrade", int(version), str(token)]:
                await self._authorizer.check_operator(token)
                return await self._server.upgrade(version)
            case ["backup", str(token)]:
                await self._authorizer.check_operator(token)
                return await self._begin_backup(connection)
            case ["backup_part", int(index), int(offset)] if offset >= 0:
                # Only a connection whose backup was allowed has a snapshot to read.
                return await self._read_backup(connection, index, offset)
            case _:
                raise ProtocolError("it sent an unknown request")

    async def _begin_backup(self, connection: Connection) -> tuple[bytes, int]:
        """Open a new snapshot for this client, and return its mark and its size."""
        self.awaiting_snapshot.add(connection)
        try:
            mark, snapshot = await open_current_snapshot(self._server)
        finally:
            self.awaiting_snapshot.discard(connection)
        self.end_backup(connection)
        self._backups[connection] = mark.index, snapshot
        return pack_mark(mark), snapshot.size

    async def _read_backup(self, connection: Connection, index: Index, offset: int) -> bytes:
        """Return a part of this client's snapshot, which is closed after its last part."""
        open_index, _ = self._backups.get(connection, (None, None))
        if open_index != index:
            raise Unavailable("the connection has changed during the backup")
        # Take it out during the read, so that no other task closes it.
        _, snapshot = opened = self._backups.pop(connection)
        try:
            return await snapshot.read(offset, CHUNK_BYTES)
        finally:
            if offset + CHUNK_BYTES < snapshot.size and connection not in self._backups:
                self._backups[connection] = opened
            else:
                snapshot.close()

    def end_backup(self, connection: Connection) -> None:
        """Close the snapshot that this client reads, if any."""
        if connection in self._backups:
            _, snapshot = self._backups.pop(connection)
            snapshot.close()

    async def _change_members(self, old: str, new: str, address: str, *, in_doubt: bool) -> int:
        """Change the members, unless an earlier attempt of the client has done so."""
        server = self._server
        await server.read_barrier()
        statistics = server.statistics()
        if statistics.members.joint or statistics.members_index > statistics.commit:
            raise Overloaded("a membership change is in progress")
        names = statistics.members.everyone
        is_old_leaving = old not in names or (new, old) in statistics.members.replacing
        has_new_joined = not new or new in names
        if in_doubt and is_old_leaving and has_new_joined:
            return statistics.members_index
        if not new:
            return await server.remove_member(old)
        if not old:
            return await server.add_member(new, address)
        return await server.replace_member(old, new, address)
