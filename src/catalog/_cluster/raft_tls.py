"""TLS between Raft servers, in which each end proves its name and its server role."""

from __future__ import annotations

from collections.abc import Collection

import trio
from attrs import field, frozen

import quorum
from catalog._config.tls import check_names
from catalog.errors import ProtocolError
from quorumkit._net.streams import TlsStream
from quorumkit._tls.certificates import certificate_names


@frozen
class ServersOnly(quorum.Tls):
    """Rejects certificates of client agents and users, even if they have a server's name."""

    role: str = field(kw_only=True)
    """The name in the certificates of all servers."""

    async def dial(self, stream: trio.SocketStream, name: str) -> TlsStream:
        """See `quorum.Tls.dial`."""
        return self._require_server_role(await super().dial(stream, name))

    async def accept(self, stream: trio.SocketStream) -> TlsStream:
        """See `quorum.Tls.accept`."""
        return self._require_server_role(await super().accept_client(stream))

    async def accept_client(self, stream: trio.SocketStream) -> TlsStream:
        """Accept a caller of `quorum.connect` only if it has one of the roles in `clients`."""
        secure = await super().accept_client(stream)
        if set(self.clients).isdisjoint(certificate_names(secure)):
            raise quorum.errors.ProtocolError(
                f"its certificate has none of the names {', '.join(self.clients)}"
            )
        return secure

    def is_client(self, names: Collection[str], /) -> bool:
        """Here the role decides, because servers are among the `clients` too."""
        return self.role not in names

    def _require_server_role(self, stream: TlsStream) -> TlsStream:
        try:
            check_names(stream, [self.role])
        except ProtocolError as error:
            raise quorum.errors.ProtocolError(str(error)) from error
        return stream
