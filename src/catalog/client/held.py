"""Wrappers for held locks and sessions, shared by `catalog.aio` and `catalog.blocking`."""

from __future__ import annotations

from typing import Final, TypeVar

from catalog.client.locks import Held, Lease, LiveSession
from catalog.errors import SessionLost
from catalog.registry.keys.values import FencingToken
from quorumkit.bridge.callers import C, Facade

L = TypeVar("L", bound=Lease)

LAPSED: Final = "the session was closed, or not renewed within its TTL: others may hold its keys"


class LeaseFacade(Facade[C, L]):
    """A lock or session that the servers can revoke before its `with` block ends."""

    @property
    def lost(self) -> str:
        """The reason for the loss; empty if nothing was lost."""
        return self.inner.lost or (LAPSED if self.inner.has_lapsed else "")

    def check(self) -> None:
        """Raise `SessionLost` after a loss. Call it before each step that needs the lock."""
        if lost := self.lost:
            raise SessionLost(lost)


class HeldFacade(LeaseFacade[C, Held]):
    """A held key; see `Held`."""

    @property
    def key(self) -> str:
        """The name of the key."""
        return self.inner.key

    @property
    def token(self) -> FencingToken:
        """The fencing token: show it to the protected resource. It grows with each holder."""
        return self.inner.token


class SessionFacade(LeaseFacade[C, LiveSession]):
    """A session that is renewed; see `LiveSession`."""

    @property
    def id(self) -> str:
        """The session's ID, for `acquire` and `release`."""
        return self.inner.id
