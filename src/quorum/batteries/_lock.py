"""A distributed lock with a lease and fencing tokens.

async with hold(lock) as token: ...        # this block alone, once
async with hold(locks, name="pump"): ...   # one of many locks, by name
async with hold(lock, wait=False): ...     # raises `LockHeld` instead of waiting

**The lease** frees the lock when its holder crashes. It is measured in cluster time and is renewed
while the block runs. If the holder cannot renew it in time, its block is cancelled shortly before
another client can acquire the lock. A thread cannot be cancelled, so it calls `token.check()`
instead. This protection relies on clocks, and cannot stop requests already in flight.

**The fencing token** makes the lock safe. It increases with each holder. Send it with each request
to the protected resource, which must reject tokens below the highest one it has seen.

**Waiters form a queue** and acquire the lock in request order. A waiter renews its place just as a
holder renews its lease, so a dead waiter can be skipped.

**A recovered cluster** may have forgotten a holder, which keeps running until its lease expires.
`hold` therefore starts no block for `RECOVERY_WAIT` after the recovery. A client renews often
enough to notice the recovery in that time, however long its lease is. All earlier tokens are
revoked, and the new ones are higher.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from functools import partial
from itertools import takewhile
from logging import WARNING
from math import inf
from typing import TYPE_CHECKING, Any, Final, Self, TypeAlias, TypeVar, overload

import trio
from attrs import define, field

from quorum import (
    NOW,
    Client,
    ClusterRecovered,
    Indeterminate,
    Moment,
    QuorumError,
    Stopped,
    Unavailable,
    command,
)
from quorum._log import log_event
from quorum._objects.topics import note_change, note_read, tracked
from quorum.errors import LockHeld
from quorumkit._bridge.callers import Facade
from quorumkit._bridge.from_asyncio import AsyncioCallers
from quorumkit._bridge.from_threads import ThreadCallers
from quorumkit._tasks.leased import Leased, LeaseHolder
from quorumkit._tasks.nursery import background_tasks
from quorumkit._urgent import urgent

if TYPE_CHECKING:  # a client must not load the server
    from quorum import Replica

T = TypeVar("T")

TTL: Final = 15.0
"""Seconds until the lock of a crashed holder expires."""

TRUSTED_FRACTION: Final = 0.9
"""The fraction of a lease that its holder relies on, because clock rates may differ by 10 %."""

STAMP_SECONDS: Final = 0.001
"""The resolution of cluster time. A lease may end this much earlier than its duration says."""

SLOW_ANSWERS_MAX: Final = 8
"""Answers in a row that may each take over a third of the lease, before `hold` gives up."""

RECOVERY_WAIT: Final = TTL
"""Seconds for which no block starts after a recovery of the cluster."""

EXPIRY_MARGIN: Final = 0.05
"""Extra seconds to wait for another holder's lease, because cluster time advances in steps."""

TICKET_SECONDS_MAX: Final = 15.0
"""A waiter's place in the queue lasts for its lease, but at most this long. All replicas must agree
on this number, so never change it."""

RETRY_SECONDS: Final = 0.25
"""The pause after a request has failed. A diverged server refuses without any delay."""

RELEASE_SECONDS: Final = 1.0
"""Seconds for which the end of a block waits for the release, before that moves to a task."""

PAUSE_SECONDS_MIN: Final = 0.25
"""A renewal that starts this late indicates that the holder's own process was paused."""


class LeaseLost(QuorumError):
    """The lease expired or the lock was broken during the block, so others may hold the lock."""


class LostBeforeRelease(LeaseLost):
    """The block ran to its end, and only the release revealed that its lock was gone."""


class Token(int, Leased):
    """The fencing token of a lock acquired by `hold`. It behaves like any other integer."""

    def __new__(cls, number: int, deadline: float = inf) -> Self:  # noqa: ARG004 - for `__init__`
        """Create a token whose holder may rely on the lock until `deadline`, on trio's clock."""
        return super().__new__(cls, number)

    def __init__(self, number: int, deadline: float = inf) -> None:  # noqa: ARG002 - for `__new__`
        Leased.__init__(self, deadline)
        self._holder: LeaseHolder | None = None
        self._end_reason = ""

    def __reduce__(self) -> tuple[type[int], tuple[int]]:
        return int, (int(self),)

    def check(self) -> None:
        """Raise `LeaseLost` unless the lock is still held. Any thread may call this.

        It raises before another caller can acquire the lock. Call it before each step in a thread,
        and after code that has blocked the event loop. In a forked process it always raises.
        """
        if not self.seconds_left():
            raise LeaseLost(
                f"the lock with token {self} {self._end_reason or self._explain_end()}. Another "
                f"holder may be running: begin again"
            )

    def end(self) -> None:
        """Make `check` raise from now on."""
        self._end_reason = self._end_reason or self._explain_end()
        super().end()

    def _explain_end(self) -> str:
        if self._now() < self.deadline:
            return "was released or taken"
        pause = self._holder.seconds_paused(self._now()) if self._holder else 0.0
        if pause < PAUSE_SECONDS_MIN:
            return "could not be renewed in time; a longer `ttl=` outlasts longer delays"
        return (
            f"could not be renewed in time, because this process was computing or paused for at "
            f"least {pause:.1f} s, as in a long call of C code. Pass a longer `ttl=`, or compute "
            f"in another process"
        )

    def wait(self, seconds: float = inf) -> None:
        """Sleep in a thread, but raise `LeaseLost` as soon as the lock is no longer held.

        Use this instead of `time.sleep`, so that a job stops promptly when its program shuts down.
        """
        self.wait_until_over(seconds)
        self.check()


@define
class Lock:
    """A replicated lock with at most one holder at a time."""

    token: int = 0
    """The holder's fencing token; 0 if the lock is free."""
    holder: str = ""
    """The holder's name, for display."""
    until: float = 0.0
    """When the lease expires, in seconds of cluster time."""
    recovered_at: float | None = None
    """The cluster time of the cluster's last recovery."""
    waiters: dict[int, float] = field(factory=dict)
    """The queue: each waiter's ticket, and the cluster time after which it may be skipped."""

    @command
    def acquire(self, holder: str, lease: float, at: Moment = NOW) -> tuple[int, float]:
        """Acquire the lock if it is free or its lease has expired, unless others are waiting.

        Return `(token, 0)` on success, or else `(0, seconds until the current lease expires)`.
        Just after a recovery it is `(token, seconds for which a forgotten holder may still run)`.
        """
        return self._acquire(0, holder, lease, at)

    @command
    def acquire_in_turn(
        self, ticket: int, holder: str, lease: float, at: Moment = NOW
    ) -> tuple[int, float, int]:
        """Like `acquire`, but a caller that does not get the lock keeps a place in the queue.

        The third result is the ticket for that place, or 0 if the lock was acquired. Pass 0 on the
        first call, then call again with the ticket well within `lease` and `TICKET_SECONDS_MAX`.
        """
        ticket = ticket or at.index
        # A waiter that is only a little late keeps its place, unless another one passes it.
        cutoff = at.time - TICKET_SECONDS_MAX
        self.waiters = {waiter: end for waiter, end in self.waiters.items() if end > cutoff}
        self.waiters[ticket] = at.time + min(lease, TICKET_SECONDS_MAX)
        token, wait_seconds = self._acquire(ticket, holder, lease, at)
        return token, wait_seconds, 0 if token else ticket

    @command
    def stop_waiting(self, ticket: int) -> None:
        """Give up a place in the queue."""
        self.waiters.pop(ticket, None)

    @command
    @urgent
    def renew(self, token: int, lease: float, at: Moment = NOW) -> bool:
        """Extend the lease, counting from now; return False if the token does not hold the lock."""
        if not token or token != self.token:
            return False
        self.until = at.time + lease
        return True

    @command
    def release(self, token: int) -> bool:
        """Release the lock; return False if the token does not hold it."""
        if not token or token != self.token:
            return False
        self.token = 0
        self.holder = ""
        self.until = 0.0
        return True

    def is_free(self) -> bool:
        """Return True if the lock has no holder and no waiters, not even expired ones."""
        return not self.token and not self.waiters

    def is_turn_of(self, ticket: int) -> bool:
        """Return True if the lock has no holder, and no waiter is ahead of this ticket."""
        return not self.token and next(iter(self.waiters), ticket) == ticket

    def _acquire(self, ticket: int, holder: str, lease: float, at: Moment) -> tuple[int, float]:
        earlier_waiters = list(takewhile(lambda waiter: waiter != ticket, self.waiters))
        held_until = self.until if self.token else 0.0
        blocked_until = max([held_until, *(self.waiters[waiter] for waiter in earlier_waiters)])
        if at.time < blocked_until:
            return 0, blocked_until - at.time
        for waiter in (*earlier_waiters, ticket):
            self.waiters.pop(waiter, None)
        self.token = at.index
        self.holder = holder
        self.until = at.time + lease
        return self.token, _recovery_wait(self.recovered_at, at)

    def _has_expired(self, at: Moment) -> bool:
        return self.until <= at.time and all(end <= at.time for end in self.waiters.values())

    def _after_recovery(self, at: Moment) -> None:
        self.recovered_at = at.time
        if self.token:
            self.token = at.index  # its holder cannot renew it, and the lease runs out


@define
class Locks:
    """Named locks, which are created on demand and deleted when they are free again."""

    held: dict[str, Lock] = field(factory=dict)
    recovered_at: float | None = None
    """See `Lock.recovered_at`."""

    @command
    def acquire(self, name: str, holder: str, lease: float, at: Moment = NOW) -> tuple[int, float]:
        """See `Lock.acquire`."""
        return self._lock_for(name, at).acquire(holder, lease, at)

    @command
    def acquire_in_turn(
        self, name: str, ticket: int, holder: str, lease: float, at: Moment = NOW
    ) -> tuple[int, float, int]:
        """See `Lock.acquire_in_turn`."""
        return self._lock_for(name, at).acquire_in_turn(ticket, holder, lease, at)

    @command
    def stop_waiting(self, name: str, ticket: int) -> None:
        """See `Lock.stop_waiting`."""
        if name in self.held:
            self.held[name].stop_waiting(ticket)
            self._delete_if_free(name)

    @command
    @urgent
    def renew(self, name: str, token: int, lease: float, at: Moment = NOW) -> bool:
        """See `Lock.renew`."""
        return name in self.held and self.held[name].renew(token, lease, at)

    @command
    def release(self, name: str, token: int) -> bool:
        """See `Lock.release`."""
        if name not in self.held or not self.held[name].release(token):
            return False
        self._delete_if_free(name)
        return True

    @tracked
    def is_free(self, name: str) -> bool:
        """See `Lock.is_free`."""
        note_read(self, name)
        return name not in self.held

    @tracked
    def is_turn_of(self, name: str, ticket: int) -> bool:
        """See `Lock.is_turn_of`."""
        note_read(self, name)
        return name not in self.held or self.held[name].is_turn_of(ticket)

    def _lock_for(self, name: str, at: Moment) -> Lock:
        """Delete expired locks, and return the named lock, creating it if necessary."""
        for expired in [key for key, lock in self.held.items() if lock._has_expired(at)]:  # noqa: SLF001 - of this module
            note_change(self, expired)
            del self.held[expired]
        note_change(self, name)
        return self.held.setdefault(name, Lock(recovered_at=self.recovered_at))

    def _delete_if_free(self, name: str) -> None:
        note_change(self, name)
        if self.held[name].is_free():
            del self.held[name]

    def _after_recovery(self, at: Moment) -> None:
        self.recovered_at = at.time


TrioLock: TypeAlias = "Replica[Lock] | Replica[Locks] | Client[Lock] | Client[Locks]"
AsyncioLock: TypeAlias = Facade[AsyncioCallers, TrioLock]
ThreadLock: TypeAlias = Facade[ThreadCallers, TrioLock]


def _recovery_wait(recovered_at: float | None, at: Moment) -> float:
    """Return the seconds for which a holder from before the recovery may still run."""
    if recovered_at is None:
        return 0.0
    return max(0.0, recovered_at + RECOVERY_WAIT - at.time)


class _LockReference:
    """One caller's requests to a single `Lock`, or to one named lock of `Locks`."""

    def __init__(
        self, lock: Replica[Any] | Client, name: str | None, holder: str, ttl: float
    ) -> None:
        self._lock: Any = lock
        self._kind: Any = Lock if name is None else Locks
        self._names = () if name is None else (name,)
        self._holder = holder
        self.ttl = ttl
        self._ticket = 0
        """This caller's place in the queue; 0 if it has none."""

    def __str__(self) -> str:
        return f"the lock {self._names[0]!r}" if self._names else "the lock"

    def lease_holder(self, token: int, requested_at: float) -> LeaseHolder:
        """Return the holder of a lease that was requested at `requested_at`."""
        ttl = self.ttl
        retry_on = (Indeterminate, Unavailable)
        period = (min(ttl, RECOVERY_WAIT) if isinstance(self._lock, Client) else ttl) / 3
        trusted_for = ttl * TRUSTED_FRACTION - STAMP_SECONDS
        retry_after = min(RETRY_SECONDS, period)
        renew = partial(self._lock.do, self._kind.renew, *self._names, token, ttl)
        return LeaseHolder(renew, requested_at, period, trusted_for, retry_after, retry_on)

    async def acquire(self) -> tuple[int, float]:
        """Take the lock, or a place in its queue; see `Lock.acquire` for the result.

        A caller that is cancelled takes nothing. An outage does not fail the caller.
        """
        has_warned = False
        while True:
            try:
                token, wait_seconds, self._ticket = await self._lock.do_or_undo(
                    self._acquire_once, self._undo_acquire
                )
            except (Indeterminate, Unavailable) as error:
                if not has_warned:
                    text = (
                        "%(holder)s cannot ask for a lock, and keeps trying. Check that most "
                        "servers run, and that their addresses are right: %(error)s"
                    )
                    log_event(
                        WARNING, "lock_unreachable", text, holder=self._holder, error=str(error)
                    )
                has_warned = True
                await trio.sleep(RETRY_SECONDS)
            else:
                return token, wait_seconds

    async def try_acquire(self) -> tuple[int, float]:
        """Like `acquire`, but take no place in the queue, and fail in an outage."""

        async def attempt(lock: Any) -> tuple[int, float, int]:
            token, wait_seconds = await lock.do(
                self._kind.acquire, *self._names, self._holder, self.ttl
            )
            return token, wait_seconds, 0

        token, wait_seconds, _ = await self._lock.do_or_undo(attempt, self._undo_acquire)
        return token, wait_seconds

    async def wait_for_turn(self, seconds: float) -> None:
        """Wait for this caller's turn, at most `seconds`, or until its place must be renewed."""
        seconds = min(seconds, self.ttl / 3, TICKET_SECONDS_MAX / 3)
        answers = self._lock.watch(self._kind.is_turn_of, *self._names, self._ticket)
        with trio.move_on_after(seconds + EXPIRY_MARGIN), suppress(Indeterminate, Unavailable):
            async for is_turn in answers:
                if is_turn:
                    return

    async def stop_waiting(self) -> None:
        """Give up this caller's place in the queue, if it has one."""
        if self._ticket:
            await do_eventually(self._lock, self._kind.stop_waiting, *self._names, self._ticket)

    async def release(self, token: int) -> bool | None:
        """Release the lock. Return whether the token still held it, or None in an outage."""
        return await do_eventually(self._lock, self._kind.release, *self._names, token)

    async def release_after_block(self, token: Token) -> None:
        """Release the lock in the background, when its block in asyncio or a thread has exited."""

        async def release(lock: Any) -> None:
            while token.is_used_elsewhere:  # noqa: ASYNC110 - another thread changes it
                await trio.sleep(EXPIRY_MARGIN)
            await lock.do(self._kind.release, *self._names, int(token))

        with trio.move_on_after(EXPIRY_MARGIN, shield=True), _ignoring_failure():
            await run_detached(self._lock, release)

    async def _acquire_once(self, lock: Any) -> tuple[int, float, int]:
        """Make one attempt; see `Lock.acquire_in_turn` for the result."""
        arguments = *self._names, self._ticket, self._holder, self.ttl
        token, wait_seconds, ticket = await lock.do(self._kind.acquire_in_turn, *arguments)
        return token, wait_seconds, ticket

    async def _undo_acquire(self, lock: Any, result: tuple[int, float, int]) -> None:
        token, _, ticket = result
        if token:
            await lock.do(self._kind.release, *self._names, token)
        elif ticket:
            await lock.do(self._kind.stop_waiting, *self._names, ticket)


async def do_eventually(
    target: Replica[Any] | Client, command: Callable[..., T], *arguments: object
) -> T | None:
    """Send a command even if cancelled. In an outage, return None and retry in the background."""

    async def send(client: Replica[Any] | Client) -> T:
        return await client.do(command, *arguments)

    with _ignoring_failure():
        with trio.move_on_after(RELEASE_SECONDS, shield=True), suppress(Indeterminate, Unavailable):
            return await send(target)  # `run_detached` would queue it behind all waiters
        # The first attempt may have been applied, so the result of this one means nothing.
        with trio.move_on_after(RETRY_SECONDS, shield=True):
            await run_detached(target, send)
    return None


@contextmanager
def _ignoring_failure() -> Iterator[None]:
    """Ignore a failure to release something that will expire anyway."""
    try:
        yield
    except ClusterRecovered:
        raise  # a client is told only once
    except QuorumError:
        pass


async def run_detached(
    target: Replica[Any] | Client, act: Callable[[Any], Awaitable[object]]
) -> None:
    """Run `act` on `target`, and let it finish in the background if the caller stops waiting."""

    async def no_undo(_target: object, _result: object) -> None:
        pass

    await target.do_or_undo(act, no_undo)


@overload
def hold(
    lock: TrioLock | AsyncioLock,
    *,
    name: str | None = None,
    holder: str = "",
    ttl: float = TTL,
    wait: bool = True,
) -> AbstractAsyncContextManager[Token]: ...
@overload
def hold(
    lock: ThreadLock,
    *,
    name: str | None = None,
    holder: str = "",
    ttl: float = TTL,
    wait: bool = True,
) -> AbstractContextManager[Token]: ...
def hold(
    lock: Any, *, name: str | None = None, holder: str = "", ttl: float = TTL, wait: bool = True
) -> Any:
    """Acquire the lock, run the block with the fencing token, and release the lock.

    Callers acquire the lock in request order. A caller that is cancelled while waiting acquires
    nothing and delays nobody. The lock is released only after the block exits or, during an outage,
    once a quorum is available again. It is not reentrant: a block that requests it again deadlocks.

    With `quorum.blocking`, use a plain `with`. A thread cannot be cancelled, so it should call
    `token.check()` before each step. The errors below are raised when its block exits.

    Args:
        lock: a replica or a client of `Lock` or `Locks`, for trio, asyncio or threads.
        name: the lock's name within `Locks`.
        holder: the holder's name, for display; by default the server's name, or "client".
        ttl: seconds until the lock expires if the holder crashes. It must be much longer than an
            election, or a leader change loses the lock.
        wait: if false, ask the cluster once, and never join the queue.

    Raises:
        LockHeld: with `wait=False`, another caller holds the lock or is next in its queue.
        Unavailable, Indeterminate: with `wait=False`, the request timed out. If it still acquires
            the lock, the lock is released again.
        LeaseLost: the lease could not be renewed in time, or another caller broke the lock with
            `Lock.release`. The block was cancelled if it was still running.
            Also raised before the block if the lease is too short for the cluster's round trips.
        ClusterRecovered: the client detected that its cluster was recovered. The block was
            cancelled if it was still running.
        ValueError: `ttl` is not positive.
        Stopped: the local server has stopped. The block was cancelled.

    """
    check_ttl(ttl)
    if isinstance(lock, Facade):
        return lock.callers.enter(_hold(lock.inner, name, holder, ttl, wait=wait))
    return _hold(lock, name, holder, ttl, wait=wait)


def check_ttl(ttl: float) -> None:
    """Raise `ValueError` unless this is a valid lease duration, in seconds."""
    if not ttl > 0:
        raise ValueError(f"ttl is {ttl} s, must be above 0")


@asynccontextmanager
async def _hold(
    lock: TrioLock, name: str | None, holder: str, ttl: float, *, wait: bool
) -> AsyncIterator[Token]:
    holder = holder or ("client" if isinstance(lock, Client) else lock.server.name)
    reference = _LockReference(lock, name, holder, ttl)
    try:
        number, lease_holder = await (_acquire(reference) if wait else _try_acquire(reference))
    finally:
        await reference.stop_waiting()
    async with _renew_then_release(reference, number, lease_holder) as token:
        yield token


@asynccontextmanager
async def hold_acquired(
    locks: TrioLock, name: str, number: int, ttl: float, requested_at: float
) -> AsyncIterator[Token]:
    """Like `hold`, for a lock already acquired by a command that was sent at `requested_at`."""
    reference = _LockReference(locks, name, "", ttl)
    if (holder := await _refresh(reference, number, requested_at)) is None:
        raise LeaseLost(f"the lock with token {number} was taken before its block ran: begin again")
    async with _renew_then_release(reference, number, holder) as token:
        yield token


@asynccontextmanager
async def _renew_then_release(
    reference: _LockReference, number: int, holder: LeaseHolder
) -> AsyncIterator[Token]:
    """Renew a lease during the block, and release the lock after it."""
    token = Token(number)
    token._holder = holder  # noqa: SLF001 - of this module
    renewal_scope = trio.CancelScope(shield=True)
    was_held = None
    try:
        async with background_tasks() as nursery:
            with holder.guard(token):
                nursery.start_soon(keep_renewing, holder, renewal_scope)
                try:
                    yield token
                finally:
                    renewal_scope.cancel()
            token.check()
    finally:
        token.end()
        if token.is_used_elsewhere:
            await reference.release_after_block(token)
        else:
            was_held = await reference.release(number)
    if was_held is False:
        raise LostBeforeRelease(
            f"{reference} with token {number} was released or taken before its block exited. "
            f"Another holder may have run at the same time: check the block's work"
        )


async def _acquire(lock: _LockReference) -> tuple[int, LeaseHolder]:
    """Wait for the lock; return the token and the holder of its lease."""
    while True:
        requested_at = trio.current_time()
        token, wait_seconds = await lock.acquire()
        if not token:
            await lock.wait_for_turn(wait_seconds)
        elif wait_seconds:  # the cluster was just recovered
            await lock.release(token)
            await trio.sleep(wait_seconds + EXPIRY_MARGIN)
        elif holder := await _refresh(lock, token, requested_at):
            return token, holder


async def _try_acquire(lock: _LockReference) -> tuple[int, LeaseHolder]:
    """Like `_acquire`, but raise `LockHeld` instead of waiting."""
    requested_at = trio.current_time()
    token, wait_seconds = await lock.try_acquire()
    if not token:
        raise LockHeld(f"another caller holds {lock}, or is next in its queue: try again later")
    if wait_seconds:
        await lock.release(token)
        raise LockHeld(
            f"a holder from before the cluster's recovery may still use {lock}: try again in "
            f"{wait_seconds:.1f} s"
        )
    with trio.move_on_after(lock.ttl):
        if holder := await _refresh(lock, token, requested_at):
            return token, holder
    raise LeaseLost(f"the lease of {lock} expired before its block could run: try again")


async def _refresh(lock: _LockReference, token: int, requested_at: float) -> LeaseHolder | None:
    """Return the holder of a new lease, renewed if the response was slow; None if it is lost."""
    holder = lock.lease_holder(token, requested_at)
    try:
        for _ in range(SLOW_ANSWERS_MAX):
            if trio.current_time() < min(holder.sent + lock.ttl / 3, holder.lease.deadline):
                return holder
            if not await holder.renew():
                return None
    except BaseException:
        await lock.release(token)
        raise
    await lock.release(token)
    raise LeaseLost(
        f"a lease of {lock.ttl} s is too short, because the cluster needs over a third of it to "
        f"answer; the block did not run: choose a longer `ttl=`"
    )


async def keep_renewing(holder: LeaseHolder, renewal_scope: trio.CancelScope) -> None:
    """Renew the lease long before it ends, and move the deadline of the block with it.

    A block that is cancelled from outside may still clean up, or wait for a thread. Its token ends,
    which tells that thread to stop, but the lease is renewed until the block has ended.
    """
    try:
        await holder.run()
    except trio.Cancelled:
        holder.lease.end()
        with suppress(Stopped):
            await holder.run(renewal_scope)
        raise
    finally:
        holder.lose()
