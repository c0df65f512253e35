"""The renewal of sessions, which are rows with a time to live."""

from __future__ import annotations

from typing import TYPE_CHECKING

from catalog.features.sessions.table import SESSION_TABLE, RenewSession
from catalog.registry.sessions.values import SessionRecord
from catalog.node.part import Part
from catalog.rpc.request import answers

if TYPE_CHECKING:
    from catalog.node.server import RunningServer


class Renewal(Part):
    """Renews sessions with their own permissions, and returns them as Consul does."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server

    @answers(RenewSession)
    async def renew(self, request: RenewSession) -> SessionRecord | None:
        """Keep a session alive for another TTL; `None`: it is unknown or has expired."""
        is_renewed = await self._server.expiry.renew(SESSION_TABLE, request.session)
        return self._server.db[SESSION_TABLE].get(request.session) if is_renewed else None
