"""Keeps a key of `Leases` alive while a block runs, like etcd's KeepAlive.

Every write is a compare-and-set on the key's version. So a delayed request, or a process that is
shutting down, never renews or deletes the key of its successor.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    suppress,
)
from logging import WARNING
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar, overload

import trio
from attrs import define, field

from quorum import Client, ClusterRecovered, Indeterminate, Unavailable
from quorum._client.client import with_own_view
from quorum._log import log_event
from quorum.batteries._leases import Leases, check_ttl
from quorum.batteries._lock import RETRY_SECONDS, TTL, do_eventually, keep_renewing
from quorumkit._bridge.callers import Facade
from quorumkit._bridge.from_asyncio import AsyncioCallers
from quorumkit._bridge.from_threads import ThreadCallers
from quorumkit._tasks.leased import LeaseHolder
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tasks.outage import Outage

if TYPE_CHECKING:  # a client must not load the server
    from quorum import Replica

V = TypeVar("V")

TrioLeases: TypeAlias = "Replica[Leases[V]] | Client[Leases[V]]"

RETRYABLE_ERRORS: Final = (Unavailable, Indeterminate, ClusterRecovered)
"""The errors after which a renewal is retried."""


@overload
def keep_alive(
    leases: TrioLeases[V] | Facade[AsyncioCallers, TrioLeases[V]],
    key: str,
    value: V,
    *,
    ttl: float = TTL,
) -> AbstractAsyncContextManager[None]: ...
@overload
def keep_alive(
    leases: Facade[ThreadCallers, TrioLeases[V]], key: str, value: V, *, ttl: float = TTL
) -> AbstractContextManager[None]: ...
def keep_alive(leases: Any, key: str, value: Any, *, ttl: float = TTL) -> Any:
    """Store a key, renew it while the block runs, and delete it on exit.

        async with keep_alive(leases, "workers/7", "10.0.0.7"): ...

    The block starts once the key is stored; during an outage it waits, and logs why. It keeps
    running through later outages. If the key has expired or was deleted, the next renewal writes it
    again, with a new version. With `quorum.blocking`, use a plain `with`.

    This is not a lock. A later `put` or block takes the key over, and this block leaves the key
    alone until it is absent again. Give each process its own key. To change the value, start a new
    block in another task or thread, and then let the old one exit. Nothing renews a plain `put`,
    and once that has expired, this block writes its own value again.

    Args:
        leases: a replica or a client of `Leases`, for trio, asyncio or threads.
        key: the key. An existing value is replaced.
        value: the value to store.
        ttl: seconds until the key expires if this process dies. It is renewed after a third of
            that time. Allow several seconds, so that the key survives a failover.

    Raises:
        ValueError: `ttl` is not positive and finite.
        Stopped, Denied: the local server has stopped, or the token was revoked, so renewals have
            ended. The block was cancelled; a thread gets the error only when its block exits.

    """
    check_ttl(ttl)
    if isinstance(leases, Facade):
        return leases.callers.enter(_keep_alive(leases.inner, key, value, ttl))
    return _keep_alive(leases, key, value, ttl)


@asynccontextmanager
async def _keep_alive(leases: TrioLeases[V], key: str, value: V, ttl: float) -> AsyncIterator[None]:
    if isinstance(leases, Client):
        leases = with_own_view(leases)
    leased_key = _LeasedKey(leases, key, value, ttl)
    period = ttl / 3
    retry_after = min(RETRY_SECONDS, period)
    holder = LeaseHolder(
        leased_key.refresh, trio.current_time(), period, ttl, retry_after, RETRYABLE_ERRORS
    )
    renewal_scope = trio.CancelScope(shield=True)
    await holder.renew()
    try:
        async with background_tasks() as nursery:
            nursery.start_soon(keep_renewing, holder, renewal_scope)
            try:
                yield
            finally:
                renewal_scope.cancel()
    finally:
        with suppress(ClusterRecovered):  # the key expires instead
            await do_eventually(leases, Leases.delete, key, leased_key.version)


@define
class _LeasedKey:
    """The requests of one `keep_alive` block."""

    _leases: Any
    _key: str
    _value: object
    _ttl: float
    version: int = 0
    """The version that this block wrote last; 0 before its first write."""
    _outage: Outage = field(factory=Outage)

    async def refresh(self) -> bool:
        """Write or renew the key. Always return True, because the block never gives it up."""
        try:
            await (self._renew() if self.version else self._take_over())
        except RETRYABLE_ERRORS as error:
            self._warn(str(error))
            raise
        return True

    async def _take_over(self) -> None:
        while not self.version:
            existing = await self._leases.read(Leases.get, self._key)
            await self._put(expected=existing.version if existing else 0)

    async def _renew(self) -> None:
        if await self._leases.do(Leases.renew, self._key, self._ttl, self.version):
            self._outage.ended()
        elif await self._put(expected=0):
            self._warn("it had expired or was deleted, and has been written again")
        else:
            self._warn("another caller has overwritten it. Give each process its own key")

    async def _put(self, expected: int) -> bool:
        """Write the key if it has this version. A write whose result comes too late is undone."""
        version = await self._leases.do_or_undo(
            lambda leases: leases.do(Leases.put, self._key, self._value, self._ttl, expected),
            lambda leases, written: leases.do(Leases.delete, self._key, written),
        )
        self.version = version or self.version
        return bool(version)

    def _warn(self, reason: str) -> None:
        if self._outage.failed(reason, trio.current_time()):
            text = "the key %(key)s was not kept alive, and its block keeps trying: %(error)s"
            log_event(WARNING, "key_not_renewed", text, key=self._key, error=reason)
