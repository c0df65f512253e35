"""The one loop that writes a block's service or row whenever the registry may lack it.

The loop decides *when* to write. Its user knows *how* to write, and how to notice a loss.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from itertools import count
from logging import WARNING
from typing import Final, Generic, Protocol, TypeAlias, TypeVar

import trio
from attrs import frozen

from catalog._cluster.log import log_event
from catalog.errors import Indeterminate, Unavailable
from quorumkit._errors import reason_of
from quorumkit._tasks.outage import Outage

V = TypeVar("V")
V_contra = TypeVar("V_contra", contravariant=True)
Errors: TypeAlias = tuple[type[Exception], ...]

OUTAGE_ERRORS: Final = (Unavailable, Indeterminate)
"""After these errors, a block still wants its value, and writes it later."""


class Write(Protocol[V_contra]):
    """Makes one attempt to store a value."""

    async def __call__(self, value: V_contra, /, *, is_update: bool) -> None:
        """Store `value`. `is_update` is true if the program awaits this in `Desired.update`."""


@frozen(eq=False)
class _Version(Generic[V]):
    """One request for a value. A program may ask for the same value again after another one."""

    number: int
    value: V


class Desired(Generic[V]):
    """The value that a block wants in the registry. Its writes run one at a time, in order.

    Args:
        subject: names the value in the log.
        value: the first value, which is not written yet.
        write: makes one attempt to store a value.
        pauses: returns the seconds between the attempts of one outage.
        transient: the errors after which a value is still wanted. Any other one is a *refusal*.
        before_retry: waits until another attempt has a chance.

    """

    def __init__(
        self,
        subject: str,
        value: V,
        write: Write[V],
        pauses: Callable[[], Iterator[float]],
        *,
        transient: Errors = OUTAGE_ERRORS,
        before_retry: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
    ) -> None:
        self._subject = subject
        self._write = write
        self._new_pauses = pauses
        self._transient = transient
        self._before_retry = before_retry

        self._numbers = count()
        self._wanted = _Version(next(self._numbers), value)
        self._accepted = self._wanted
        """The last value that was written, or else the first one. It stands in after a refusal."""
        self.problem = "it has not been written yet"
        """The last loss or failure, or an empty string if a write has succeeded since."""
        self._doubt_count = 0
        """Counts the calls of `mark_in_doubt`, so that a write notices one made while it ran."""

        self._lock = trio.Lock()
        self._wakeup = trio.Event()
        self._outage = Outage()

    @property
    def value(self) -> V:
        """The newest value that was not refused. An `update` shows here once it has finished."""
        return self._wanted.value

    @property
    def has_problem(self) -> bool:
        """True from a loss or a failure until a write succeeds."""
        return bool(self.problem)

    @property
    def is_due(self) -> bool:
        """True while a write is needed, because the registry may lack `value`."""
        has_unwritten_update = self._wanted is not self._accepted
        return self.has_problem or has_unwritten_update

    async def update(self, value: V) -> None:
        """Write a new value now, and raise the error if that fails.

        After a transient error or a cancellation, the value is still wanted, and `run` writes it
        later. After a refusal, the value is dropped.
        """
        version = _Version(next(self._numbers), value)
        is_refused = False
        try:
            async with self._lock:
                await self._store(version, is_update=True)
        except self._transient as error:
            self.problem = reason_of(error)
            raise
        except Exception:
            is_refused = True
            raise
        finally:
            is_newest = version.number > self._wanted.number
            if is_newest and not is_refused:
                self._wanted = version
            if self.is_due:
                self._wakeup.set()

    def defer(self, value: V) -> None:
        """Replace the value without writing it. Call this only while `run` retries a `problem`."""
        self._wanted = _Version(next(self._numbers), value)

    def mark_in_doubt(self, reason: str) -> None:
        """Note that the registry may have lost the value, so that `run` writes it at once."""
        self.problem = reason
        self._doubt_count += 1
        self._wakeup.set()

    def skip_recovery_log(self) -> None:
        """Do not log that the value is written again, because it was deleted on purpose."""
        self._outage.ended()

    async def run(self) -> None:
        """Write the value whenever the registry may lack it, until cancelled."""
        while True:
            # Even a refusal is retried, because the rule or permission that caused it may change.
            await self.settle(retry_on=(Exception,))
            await self._wakeup.wait()

    async def settle(self, *, retry_on: Errors) -> None:
        """Write until the registry has the newest value. Errors not in `retry_on` are raised."""
        pauses = self._new_pauses()
        self._wakeup = trio.Event()
        while self.is_due:
            started_at = trio.current_time()
            try:
                await self._store_newest()
            except retry_on as error:
                self.problem = reason_of(error)
                self._log_failure(error)
                # The pause counts from the start of the attempt, which may have taken seconds.
                retry_at = started_at + next(pauses)
                with trio.move_on_at(retry_at):
                    await self._wakeup.wait()
                await self._before_retry()
            self._wakeup = trio.Event()
        has_recovered = self._outage.ended()
        if has_recovered:
            log_event(WARNING, "written", "%(subject)s is written now", subject=self._subject)

    async def _store_newest(self) -> None:
        """Make one attempt to write the newest value. If it is refused, write the former one."""
        async with self._lock:
            if not self.is_due:  # `update` has written the value while this task awaited the lock
                return
            version = self._wanted
            try:
                await self._store(version, is_update=False)
            except self._transient:
                raise
            except Exception as refusal:
                has_former_value = version is not self._accepted
                if not has_former_value:
                    raise
                await self._fall_back(version, refusal)

    async def _fall_back(self, refused: _Version[V], refusal: Exception) -> None:
        """Restore the former value, so that a bad update does not cost the block its registration.

        If the former value is refused too, the cause lies elsewhere, such as in a token that is not
        valid yet. The error is then raised, and the update will be retried.
        """
        await self._store(self._accepted, is_update=False)
        if self._wanted is refused:
            self._wanted = self._accepted
        text = "an update of %(subject)s was refused, so the former value stays: %(error)s"
        log_event(WARNING, "update_refused", text, subject=self._subject, error=reason_of(refusal))

    async def _store(self, version: _Version[V], *, is_update: bool) -> None:
        """Write a value. Clear `problem`, unless `mark_in_doubt` was called during the write."""
        doubts_before = self._doubt_count
        await self._write(version.value, is_update=is_update)
        self._accepted = version
        if self._doubt_count == doubts_before:
            self.problem = ""

    def _log_failure(self, error: Exception) -> None:
        should_log = self._outage.failed(type(error).__name__, trio.current_time())
        if should_log:
            text = "%(subject)s is not written yet, and this program keeps trying: %(error)s"
            log_event(WARNING, "not_written", text, subject=self._subject, error=self.problem)
