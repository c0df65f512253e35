"""Base classes of the wrappers in `quorum.aio` and `quorum.blocking`.

The properties here need no call into the trio thread: each of them reads one value that is replaced
as a whole, which any thread may do.
"""

from __future__ import annotations

from quorum.core.effects import Role
from quorum.core.messages import Index, NodeId, Term
from quorum.errors import Stopped
from quorum.trio.server import Server
from quorum.trio.session import Session
from quorumkit.bridge.callers import C, Facade
from quorumkit.bridge.portal import Ended

__all__ = ["ServerFacade", "SessionFacade", "make_error"]


class ServerFacade(Facade[C, Server]):
    """The properties of `quorum.Server`."""

    @property
    def id(self) -> NodeId:
        """See `quorum.Server.id`."""
        return self.inner.id

    @property
    def role(self) -> Role:
        """See `quorum.Server.role`."""
        return self.inner.role

    @property
    def is_leader(self) -> bool:
        """See `quorum.Server.is_leader`."""
        return self.inner.is_leader

    @property
    def leader(self) -> NodeId | None:
        """See `quorum.Server.leader`."""
        return self.inner.leader

    @property
    def term(self) -> Term:
        """See `quorum.Server.term`."""
        return self.inner.term

    @property
    def applied_index(self) -> Index:
        """See `quorum.Server.applied_index`."""
        return self.inner.applied_index

    @property
    def _has_thread(self) -> bool:
        return self.inner._loop.host.thread is not None  # noqa: SLF001 - its facade


class SessionFacade(Facade[C, Session]):
    """The attributes of `quorum.Session`."""

    @property
    def id(self) -> int:
        """See `quorum.Session.id`."""
        return self.inner.id

    @property
    def ttl(self) -> float:
        """See `quorum.Session.ttl`."""
        return self.inner.ttl

    @property
    def expired(self) -> bool:
        """See `quorum.Session.expired`."""
        return self.inner.expired


def make_error(error: Ended) -> Stopped:
    """Return the error for a call to a server whose context manager has ended."""
    return Stopped(str(error))
