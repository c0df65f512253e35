"""Base classes of `catalog.aio` and `catalog.blocking`, which need no call into the trio thread."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar

from catalog.errors import CatalogError, Indeterminate, NoServers
from catalog.client.base import Registry
from catalog.client.keep import KeptRow
from catalog.node.running import RunningNode
from catalog.watch.subscriptions import BaseSubscription
from quorumkit.bridge.callers import C, Facade
from quorumkit.bridge.portal import Ended

T = TypeVar("T")
V = TypeVar("V")
if TYPE_CHECKING:  # with the default, users can write `Registry` without an argument
    import typing_extensions

    R_co = typing_extensions.TypeVar("R_co", bound=Registry, default=Registry, covariant=True)
else:
    R_co = TypeVar("R_co", bound=Registry, covariant=True)


class KeptRowFacade(Facade[C, KeptRow[T]]):
    """The state of a `catalog.KeptRow`."""

    @property
    def lost(self) -> str:
        """The reason why the row may be gone at present; empty while it is kept."""
        return self.inner.lost

    def check(self) -> None:
        """Raise `RowLost` while the row is `lost`. An exclusive block in a thread needs this."""
        self.inner.check()

    def seconds_left(self) -> float:
        """Return the time for which the row will not expire, even without another renewal."""
        return self.inner.seconds_left()


class SubscriptionFacade(Generic[V, T]):
    """The state of a `catalog.Subscription`."""

    _subscription: BaseSubscription[Any, V, T]

    @property
    def known(self) -> bool:
        """True once the first state has been received."""
        return self._subscription.known

    @property
    def index(self) -> int:
        """The log index up to which `view` has all changes; 0 before the first answer."""
        return self._subscription.index


class MemberFacade:
    """The properties that `catalog.RunningNode` and `catalog.Agent` have in common."""

    inner: Any

    @property
    def name(self) -> str:
        """The name of the node."""
        return self._node.name

    @property
    def address(self) -> str:
        """`host:port` at which other nodes and clients reach this one."""
        return self._node.address

    @property
    def address_wan(self) -> str | None:
        """`host:port` at which servers of other data centres reach this one; `None`: nowhere."""
        return self._node.address_wan

    @property
    def _node(self) -> RunningNode:
        return self.inner  # type: ignore[no-any-return]


def ended(error: Ended) -> CatalogError:
    """Return the error for a call that was running, or came, when the connection ended."""
    return Indeterminate(error.reason) if error.in_doubt else NoServers(error.reason)
