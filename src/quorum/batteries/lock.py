"""A distributed lock with a lease and fencing tokens, and leader election based on it.

async with hold(lock) as token: ...        # this block alone, once
await lead(lock, work)                     # work(token), whenever it is our turn
async with hold(locks, name="pump"): ...   # one of many locks, by name

**The lease** frees the lock when its holder crashes. It lasts for some seconds of cluster time, and
is renewed while the block runs. If the holder cannot renew it in time, its block is cancelled
shortly before another client can acquire the lock. This depends on the clocks, and cancellation
stops neither threads nor requests in flight.

**The fencing token** makes the lock safe. It increases with each holder. Send it with each request
to the protected resource, which must reject tokens below the highest one it has seen.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from logging import WARNING
from typing import Any, Final

import trio
from attrs import define, field

from quorum import NOW, Client, Moment, QuorumError, Replica, Unavailable, command
from quorum.log import log_event

LEASE: Final = 15.0
"""Seconds until the lock of a crashed holder expires."""

TRUSTED: Final = 0.9
"""The fraction of a lease that its holder relies on, because clock rates may differ by 10 %."""

EXPIRY_MARGIN: Final = 0.05
"""Extra seconds to wait for another holder's lease, because cluster time advances in steps."""

RELEASE_SECONDS: Final = 1.0
"""Timeout in seconds for releasing the lock at the end of the block."""


class LeaseLost(QuorumError):
    """The lease could not be renewed in time: the block was cancelled, others may have the lock."""


@define
class Lock:
    """A replicated lock with at most one holder at a time."""

    token: int = 0
    """The holder's fencing token; 0 if the lock is free."""
    holder: str = ""
    """The holder's name, for display."""
    until: float = 0.0
    """End of the lease, in cluster time."""

    @command
    def acquire(self, holder: str, lease: float, at: Moment = NOW) -> tuple[int, float]:
        """Take the lock if it is free, or its lease has ended.

        Return `(token, 0)` on success, or else `(0, seconds until the current lease expires)`.
        """
        if self.token and at.time < self.until:
            return 0, self.until - at.time
        self.token, self.holder, self.until = at.index, holder, at.time + lease
        return self.token, 0.0

    @command
    def renew(self, token: int, lease: float, at: Moment = NOW) -> bool:
        """Extend the lease, counting from now; return False if the token does not hold the lock."""
        if token != self.token:
            return False
        self.until = at.time + lease
        return True

    @command
    def release(self, token: int) -> bool:
        """Release the lock; return False if the token does not hold it."""
        if token != self.token:
            return False
        self.token, self.holder, self.until = 0, "", 0.0
        return True

    def is_free(self) -> bool:
        """Return True if the lock has no holder. An expired lease still counts as held."""
        return not self.token


@define
class Locks:
    """Named locks, which are created on demand and deleted on release."""

    held: dict[str, Lock] = field(factory=dict)

    @command
    def acquire(self, name: str, holder: str, lease: float, at: Moment = NOW) -> tuple[int, float]:
        """See `Lock.acquire`."""
        for over in [each for each, lock in self.held.items() if lock.until <= at.time]:
            del self.held[over]  # its lease has expired
        return self.held.setdefault(name, Lock()).acquire(holder, lease, at)

    @command
    def renew(self, name: str, token: int, lease: float, at: Moment = NOW) -> bool:
        """See `Lock.renew`."""
        return name in self.held and self.held[name].renew(token, lease, at)

    @command
    def release(self, name: str, token: int) -> bool:
        """See `Lock.release`."""
        if name not in self.held or not self.held[name].release(token):
            return False
        del self.held[name]
        return True

    def is_free(self, name: str) -> bool:
        """See `Lock.is_free`."""
        return name not in self.held


class _LockReference:
    """A reference to a single `Lock`, or to one named lock of `Locks`."""

    def __init__(self, lock: Replica[Any] | Client, name: str | None) -> None:
        do: Any = _until_answered(lock.do)
        watch: Any = lock.watch
        kind = Lock if name is None else Locks
        names = () if name is None else (name,)
        self.acquire = partial(do, kind.acquire, *names)
        self.renew = partial(do, kind.renew, *names)
        self.release = partial(do, kind.release, *names)
        self.watch_free = partial(watch, kind.is_free, *names)


def _until_answered(do: Any) -> Callable[..., Awaitable[Any]]:
    """Retry a command while no majority answers, so that an outage does not fail the caller."""

    async def call(*args: object) -> Any:
        while True:
            with suppress(Unavailable):
                return await do(*args)

    return call


@asynccontextmanager
async def hold(
    lock: Replica[Lock] | Replica[Locks] | Client,
    *,
    name: str | None = None,
    holder: str = "",
    lease: float = LEASE,
) -> AsyncIterator[int]:
    """Acquire the lock, run the block with the fencing token, and release the lock.

    If the caller is cancelled just as it acquires the lock, the lock stays held until the lease
    expires.

    Args:
        lock: a replica or a client of `Lock` or `Locks`.
        name: selects one lock of `Locks`.
        holder: the holder's name, for display; by default the server's name, or "client".
        lease: seconds until the lock expires if the holder crashes. It must be much longer than an
            election, or a leader change loses the lock.

    Raises:
        LeaseLost: the lease could not be renewed in time. The block was cancelled.
        Stopped: the local server has stopped. The block was cancelled.

    """
    one = _LockReference(lock, name)
    holder = holder or ("client" if isinstance(lock, Client) else lock.server.id)
    token, asked = await _acquire(one, holder, lease)
    problem: Exception | None = None
    try:
        async with trio.open_nursery() as nursery:
            with trio.CancelScope() as block:

                async def keep() -> None:
                    nonlocal problem
                    problem = await _keep(one, token, lease, asked)
                    block.cancel()

                nursery.start_soon(keep)
                try:
                    yield token
                except Exception as error:  # noqa: BLE001 - raised below, without the nursery's group
                    problem = error
            nursery.cancel_scope.cancel()
    finally:
        with trio.move_on_after(RELEASE_SECONDS, shield=True), suppress(QuorumError):
            await one.release(token)
    if problem is not None:
        raise problem


async def lead(
    lock: Replica[Lock] | Replica[Locks] | Client,
    work: Callable[[int], Awaitable[object]],
    *,
    name: str | None = None,
    holder: str = "",
    lease: float = LEASE,
) -> None:
    """Run `work(token)` while holding the lock, so that only one caller runs it at a time.

    `work` is cancelled when the lease is lost, and restarted when the lock is acquired again. If it
    returns or raises, this function does the same, and another caller takes over.
    """
    while True:
        try:
            async with hold(lock, name=name, holder=holder, lease=lease) as token:
                await work(token)
                return
        except LeaseLost as lost:
            log_event(WARNING, "lease_lost", "%(error)s", error=str(lost))


async def _acquire(lock: _LockReference, holder: str, lease: float) -> tuple[int, float]:
    """Acquire the lock; return the token and the time at which the request was sent."""
    while True:
        asked = trio.current_time()
        token, left = await lock.acquire(holder, lease)
        while token and trio.current_time() > asked + lease / 3:  # the lease may have expired
            asked = trio.current_time()
            token = token if await lock.renew(token, lease) else 0
        if token:
            return token, asked
        with trio.move_on_after(left + EXPIRY_MARGIN), suppress(Unavailable):
            async for free in lock.watch_free():
                if free:
                    break


async def _keep(lock: _LockReference, token: int, lease: float, renewed: float) -> QuorumError:
    """Renew the lease three times per period; return the error that ends the renewals."""
    while True:
        await trio.sleep_until(renewed + lease / 3)
        asked = trio.current_time()
        with trio.move_on_at(renewed + lease * TRUSTED):
            try:
                if await lock.renew(token, lease):
                    renewed = asked
                    continue
            except QuorumError as error:
                return error
        return LeaseLost(
            f"the lock with token {token} was taken, or could not be renewed within {lease} s: the "
            f"block was cancelled, and another one may run: begin again"
        )
