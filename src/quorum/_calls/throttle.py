"""Congestion control: excess calls wait at their caller, where a refusal means "not applied".

Clients and replicas follow the same rule. They keep only as many calls in flight as the cluster
answers within a target latency, so the servers' queues stay far shorter than any timeout or lease.
The other calls wait, and are refused once too little of their timeout is left for an answer.

The target is the *base latency*, which a smaller window cannot cure, plus an allowance for queueing
(as in LEDBAT, RFC 6817). A caller cannot tell distance or a slow disk from other callers' queues.
So only lone calls raise the base, and each round trip above the target cuts it. Otherwise every
latecomer would add its allowance to the queue that it finds, and starve the earlier callers.

Calls leave the queue in order, until the oldest one is refused or cancelled. From then until the
queue is empty, the newest go first (adaptive LIFO; Maurer, "Fail at Scale", 2015). Otherwise
sustained overload would send every call just before its caller gives up.
"""

from __future__ import annotations

from collections import OrderedDict
from logging import WARNING
from math import ceil, inf
from typing import Final, Generic, TypeVar

from quorum._log import log_event
from quorum.errors import Overloaded
from quorumkit._tasks.outage import Outage

T = TypeVar("T")

WINDOW_INITIAL: Final = 8
"""The initial window, in calls. At the start of a burst, each recent answer allows this many."""

QUERY_WINDOW_MIN: Final = 4
"""Queries may run concurrently, so one slow query must not hold up all others."""

UNLIMITED: Final = 1 << 30
"""The window for lease renewals, which never wait."""

GROWTH_MAX: Final = 16
"""The factor by which a window can grow in one round trip while calls are waiting."""

ALLOWANCE_SECONDS: Final = 0.5
"""The queueing delay to aim for, unless the timeout is short."""

SYNC_SECONDS_MAX: Final = 1.5
"""The allowance grows with the base up to this, as a write may await an earlier one's `fsync`."""

BASE_DECAY: Final = 0.1
"""The share of the base latency that is left after a whole round trip above the target."""

OVERSHOOT_SECONDS: Final = 4.0
"""The latency that quick growth may cause if the base latency turns out to be all work."""

CAUTION_SECONDS: Final = 30.0
"""How long a window grows cautiously after congestion."""

RESERVE_DECAY: Final = 0.9
"""Limits how far one quick answer lowers the expected latency, because queues come in waves."""

BATCH_SECONDS: Final = 0.1
"""The work in one batch, during which a server sends no heartbeats. Also the most by which the
deadlines of its calls may differ."""

SUSPENDED_SECONDS: Final = 2.0
"""A timer that fires this late shows that the caller did not run, as in a blocked event loop."""


class Throttle(Generic[T]):
    """The congestion window and the queue for one kind of call. It does no I/O."""

    def __init__(self, timeout: float, window_min: int = 1) -> None:
        self.waiting: OrderedDict[T, float] = OrderedDict()
        """The calls that were not sent yet, with the times at which they were made."""
        self.in_flight: int = 0
        """The owner adds the calls that it sends, and then reports `answered` or `abandoned`."""
        self.answer_count: int = 0
        self.window: int = max(WINDOW_INITIAL, window_min)
        self.batch_calls_max: int = WINDOW_INITIAL
        self.timeout: float = timeout
        self._window_min = window_min
        self._allowance = min(ALLOWANCE_SECONDS, timeout / 6)
        self._base_latency = OVERSHOOT_SECONDS
        self._latency = 0.0
        self._answered_at = self._measured_since = self._cautious_until = -inf
        self._reserve = 0.0
        """The part of its timeout that a waiting call needs for its answer."""
        self._is_newest_first = False
        self._overload = Outage()

    @property
    def deadline(self) -> float:
        """The time at which the oldest waiting call times out."""
        return next(iter(self.waiting.values()), inf) + self.timeout

    def admits(self, count: int) -> bool:
        """Return whether this many new calls may be sent without waiting."""
        return not self.waiting and self.in_flight + count <= self.window

    def add(self, call: T, now: float) -> None:
        """Let a call wait until `take_batch` or `take_overdue` returns it."""
        if not self.waiting:
            self._reserve, self._is_newest_first = 0.0, False
        self.waiting[call] = now

    def withdraw(self, call: T) -> None:
        """Remove a call that will not be sent, if it is waiting."""
        if call in self.waiting:
            self._is_newest_first |= call is next(iter(self.waiting)) and self._has_backlog
            del self.waiting[call]

    @property
    def _has_backlog(self) -> bool:
        """True if the waiting calls are not just one burst, which should stay in order."""
        times = self.waiting.values()
        return bool(times) and next(reversed(times)) - next(iter(times)) > BATCH_SECONDS

    def restart(self, now: float) -> None:
        """Begin with the smallest window, because all other callers are starting too."""
        self.window, self._cautious_until = self._window_min, now + CAUTION_SECONDS

    def extend_deadlines(self, seconds: float, now: float) -> None:
        """Give the waiting calls back the time for which their process was suspended."""
        for call, made_at in list(self.waiting.items()):
            self.waiting[call] = min(made_at + seconds, now)

    def take_batch(self) -> dict[T, float]:
        """Remove and return the waiting calls that may now be sent together."""
        room = min(self.window - self.in_flight, self.batch_calls_max)
        batch: dict[T, float] = {}
        calls = self.waiting.items()
        for call, made_at in reversed(calls) if self._is_newest_first else calls:
            first_made_at = next(iter(batch.values()), made_at)
            if len(batch) >= room or abs(made_at - first_made_at) > BATCH_SECONDS:
                break
            batch[call] = made_at
        for call in batch:
            del self.waiting[call]
        return batch

    def take_overdue(self, now: float) -> dict[T, float]:
        """Remove and return the waiting calls that can no longer be answered in time."""
        overdue: dict[T, float] = {}
        while now + self._reserve >= self.deadline:
            call, made_at = self.waiting.popitem(last=False)
            overdue[call], self._is_newest_first = made_at, True
        return overdue

    def refusal(self, now: float) -> Overloaded | None:
        """Log and return the error for overdue calls. Return None if the cause is an outage."""
        if now - self._answered_at > self.timeout / 2 + min(self._latency, self.timeout / 4):
            return None
        if self._overload.failed("", now):
            text = (
                "calls arrive faster than the cluster answers them, so some are refused with "
                "Overloaded: reduce the load, or make the calls cheaper"
            )
            log_event(WARNING, "overloaded", text)
        return Overloaded(
            f"the cluster is too busy to answer within {self.timeout:g} s: back off, then retry"
        )

    def answered(self, count: int, answers_before: int, sent_at: float, now: float) -> None:
        """Resize the window after an answer. `answers_before` was `answer_count` at `sent_at`."""
        self.in_flight -= count
        self.answer_count += count
        latency = now - sent_at + 1e-9  # a virtual clock may stand still
        self._update_reserve(latency, sent_at, now)
        self._answered_at, self._latency = now, latency
        answers = self.answer_count - answers_before
        is_lone = answers <= self._window_min and self.in_flight < self._window_min
        if is_lone or latency < self._base_latency:
            self._base_latency = min(latency, self._base_latency + 2 * self._allowance)
        elif latency > self._target:
            self._base_latency *= BASE_DECAY ** (count / max(answers, self.in_flight + count))
            self._cautious_until = now + CAUTION_SECONDS
        if is_lone and latency > self._base_latency:
            window = 0  # let a crowd's queue drain, and measure again
        elif latency > self._target:
            window = int(answers * self._target / latency)
        elif answers_before:
            window = ceil(answers * self._growth(latency))
        else:  # the first round trip includes connecting, and has no base to compare with
            growth = min(self._target / latency, WINDOW_INITIAL)
            window = max(ceil(answers * growth), WINDOW_INITIAL)
        self.window = max(window, self._window_min)
        self.batch_calls_max = ceil(answers / latency * BATCH_SECONDS)
        if is_lone:
            self.batch_calls_max = max(self.batch_calls_max, WINDOW_INITIAL)

    def _update_reserve(self, latency: float, sent_at: float, now: float) -> None:
        if now - self._answered_at > 4 * self._latency + self._allowance:
            self._measured_since = now  # a sudden silence is an outage, and predicts nothing
        if sent_at >= self._measured_since:
            # The latency may double, but without congestion most of it is fixed.
            fixed = 0 if now < self._cautious_until else 0.75 * min(self._base_latency, latency)
            reserve = max(2 * latency - fixed, 2 * self._allowance, RESERVE_DECAY * self._reserve)
            self._reserve = min(reserve, max(latency, self.timeout / 2))

    @property
    def _target(self) -> float:
        sync_wait = min(1.5 * self._base_latency, SYNC_SECONDS_MAX, self.timeout / 4)
        return self._base_latency + max(self._allowance, sync_wait)

    def _growth(self, latency: float) -> float:
        """Return how many calls may be in flight for each answer of the last round trip."""
        is_cautious = self._answered_at < self._cautious_until
        limit = 2 if is_cautious else max(2, OVERSHOOT_SECONDS / latency)
        delay = latency - self._base_latency  # only this part should grow with the window
        growth = min(self._allowance / delay, limit) if delay else limit
        growth = max(growth, self._target / latency)  # which is safe even if all of it grows
        return min(growth, GROWTH_MAX if self.waiting else WINDOW_INITIAL)

    def abandoned(self, count: int) -> None:
        """Note calls that ended unanswered. They free no room, as a server may still run them."""
        self.in_flight -= count
        # The smallest window does free room, and the oldest call would be abandoned at once too.
        self._is_newest_first |= self.window - count < self._window_min and self._has_backlog
        self.window = max(self.window - count, self._window_min)
