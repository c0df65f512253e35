"""The base class of `Server` in `quorum.aio` and `quorum.blocking`.

The properties here need no call into the trio thread: each reads a single value that is replaced
atomically, which is safe from any thread.
"""

from __future__ import annotations

from quorum._core.effects import Role
from quorum._core.messages import Index, NodeId, Term
from quorum._server.server import Server
from quorum.errors import Stopped
from quorumkit._bridge.callers import C, Facade
from quorumkit._bridge.portal import Ended


class ServerFacade(Facade[C, Server]):
    """The properties of `quorum.Server`."""

    @property
    def name(self) -> NodeId:
        """This server's name."""
        return self.inner.name

    @property
    def role(self) -> Role:
        """Follower, candidate or leader."""
        return self.inner.role

    @property
    def is_leader(self) -> bool:
        """Whether this server believes it is the leader. Only `read_barrier` confirms it."""
        return self.inner.is_leader

    @property
    def leader(self) -> NodeId | None:
        """The current leader, as far as this server knows."""
        return self.inner.leader

    @property
    def term(self) -> Term:
        """The newest term that this server has announced."""
        return self.inner.term

    @property
    def library_version(self) -> int | None:
        """The version of quorumkit's replicated code in use; None for a low-level state machine."""
        return self.inner.library_version

    @property
    def applied_index(self) -> Index:
        """Index of the last entry applied to the local state machine."""
        return self.inner.applied_index

    @property
    def _has_thread(self) -> bool:
        return self.inner._loop.host.thread is not None  # noqa: SLF001 - its facade


def make_error(error: Ended) -> Stopped:
    """Return the error for a call to a server whose context manager has exited."""
    return Stopped(error.reason, in_doubt=error.in_doubt)
