"""Serves the command `quorum` at a registry's server, whose access control it must not bypass."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from quorum.errors import ConfigError
from quorum.machine.state_machine import StateMachine
from quorum.net.connection import Connection
from quorum.net.link import Link
from quorum.remote.service import Service, describe_release
from quorum.trio.server import Server


class RestrictedService(Service):
    """Tells everybody the status, gives a backup to those who may have it, and refuses all else.

    `authorize_backup` gets a client's token and its host, and raises unless it may read all data.
    """

    def __init__(
        self,
        server: Server,
        links: Link,
        machine: StateMachine,
        authorize_backup: Callable[[str, str], Awaitable[None]],
    ) -> None:
        super().__init__(server, links, None)
        self._release = describe_release(machine)
        self._authorize_backup = authorize_backup

    async def _perform(self, request: list[Any], connection: Connection, number: int) -> Any:
        self._check_memory()
        match request:
            case ["hello" | "status", *_]:
                pass
            case ["backup", str(token)]:
                await self._authorize_backup(token, connection.peer_host)
            case ["backup_part", *_]:
                pass  # only a connection whose backup was authorized has a snapshot to read
            case _:
                raise ConfigError(
                    "this server belongs to a registry, which manages its members itself, and "
                    "offers only its status and backups in this way: use `catalog.connect`"
                )
        return await super()._perform(request, connection, number)
