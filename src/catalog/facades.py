"""What `catalog.aio` and `catalog.blocking` share. None of it needs a call into the trio thread."""

from __future__ import annotations

from typing import Any, TypeVar

from catalog.errors import CatalogError, Indeterminate, NoServers
from catalog.node.keeper import KeptRow
from catalog.node.running import RunningNode
from quorumkit.bridge.callers import C, Facade
from quorumkit.bridge.portal import Ended

T = TypeVar("T")


class KeptRowFacade(Facade[C, KeptRow[T]]):
    """The state of a `catalog.KeptRow`."""

    @property
    def lost(self) -> str:
        """The reason why the row may be gone at present; empty while it is kept."""
        return self.inner.lost

    def check(self) -> None:
        """Raise `RowLost` while the row is `lost`. Call it before each step that needs the row."""
        self.inner.check()

    def seconds_left(self) -> float:
        """Return the time for which the row will not expire, even without another renewal."""
        return self.inner.seconds_left()


class MemberFacade:
    """The properties that `catalog.RunningNode` and `catalog.Agent` have in common."""

    inner: Any

    @property
    def name(self) -> str:
        """See `catalog.RunningNode.name`."""
        return self._node.name

    @property
    def address(self) -> str:
        """See `catalog.RunningNode.address`."""
        return self._node.address

    @property
    def address_wan(self) -> str | None:
        """See `catalog.RunningNode.address_wan`."""
        return self._node.address_wan

    @property
    def _node(self) -> RunningNode:
        return self.inner  # type: ignore[no-any-return]


def ended(error: Ended) -> CatalogError:
    """Return the error for a call that was running, or came, when the connection ended."""
    return Indeterminate(error.reason) if error.in_doubt else NoServers(error.reason)
