"""Outlier detection: the sans-IO rules for ejecting failing instances.

The terminology follows Envoy and gRPC's proposal A50. Both compare success rates only among five or
more instances with 100 requests each in 10 s, which one Python process seldom sends. Here an
instance is instead compared with all others combined, over the same window, using a test suited to
small samples.

* An instance that does not respond is ejected immediately, as in Finagle's "fail fast", unless the
  others fail so often that this is no surprise.
* An instance that responds with errors is ejected if its error rate is significantly higher than
  the others'. Such ejections never remove more than half of the responding instances.
* A tier, such as the preferred zone, is *down* while all requests to it fail. Its instances have no
  healthy peer to be compared with, so all of them are ejected while a later tier may do better.
* When its ejection expires, an instance gets one request, the probe, as in Finagle. A success ends
  the ejection, and a failure doubles it. So does another ejection soon afterwards.
* The head of a response decides a probe, because its body may stream for hours. But a head proves
  nothing if the last failure was in a body. The probe must then end, or outlast the failed attempt.
* An attempt counts only if no ejection of its instance began or ended while it ran. A timeout
  reports on the past, and must not eject an instance that has recovered since.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import Enum, auto
from math import inf, log
from typing import Final, NamedTuple

from attrs import define, field, frozen

CONSECUTIVE_FAILURES: Final = 5
"""The fewest error answers that eject an instance; the default of Envoy and of Finagle."""
REQUEST_VOLUME: Final = 100
"""The results of an instance after which its comparison begins again; Envoy's request volume."""
INTERVAL_SECONDS: Final = 10.0
"""An instance must stay in use for this time, or its next ejection is twice as long."""
RATE_MARGIN: Final = 0.1
"""The least difference between error rates that is worth the loss of an instance."""
SIGNIFICANCE: Final = 19.0
"""The least value of the G-test. Equal instances reach it in one of 100,000 comparisons."""
CHANCE: Final = 0.001
"""Missing answers in a row are a surprise if the others' error rate makes them this unlikely."""
STALL_MARGIN: Final = 1.25
"""A probe must outlast a failed body by this factor, because the time until a timeout varies."""
STALL_SECONDS_MAX: Final = 60.0
"""The longest failed body that a probe must outlast. A longer one was probably a working stream."""
PROBE_STALL_SECONDS_MAX: Final = 600.0
"""The same limit if the failed body was a probe's, which suggests a longer read timeout."""


class Failure(Enum):
    """The ways in which an attempt fails."""

    NO_ANSWER = auto()
    """The connection could not be made, broke or timed out; Envoy's "local origin" errors."""
    SERVER_ERROR = auto()
    """The instance reported a server error, such as HTTP 5xx."""
    CLIENT_ERROR = auto()
    """The instance rejected the request, as with HTTP 4xx. This never causes an ejection."""


@frozen
class Counts:
    """A number of results, and the errors among them."""

    results: int = 0
    errors: int = 0

    def __add__(self, other: Counts) -> Counts:
        return Counts(self.results + other.results, self.errors + other.errors)

    def __sub__(self, other: Counts) -> Counts:
        return Counts(self.results - other.results, self.errors - other.errors)

    @property
    def rate(self) -> float:
        """The share of errors; 0 without results."""
        return self.errors / self.results if self.results else 0.0

    @property
    def log_likelihood(self) -> float:
        """The logarithm of the probability of these results, given their own rate."""
        parts = (self.errors, self.results - self.errors)
        return sum(part * log(part / self.results) for part in parts if part)


SUCCESS: Final = Counts(1, 0)
ERROR: Final = Counts(1, 1)


class Tier(NamedTuple):
    """A group of instances that gets requests only when all lower tiers are exhausted."""

    priority: int = 0
    lacks_preferred_meta: bool = False


@define
class _Streak:
    """The failures in a tier since its last success or good head."""

    failures: int = 0
    attempts: int = 0
    """The attempts that have begun since the first of these failures."""
    last_at: float = 0.0

    @property
    def is_outage(self) -> bool:
        """Errors often arrive long before successes, so most attempts must have failed."""
        return self.failures >= CONSECUTIVE_FAILURES and 2 * self.failures > self.attempts


@define(eq=False)
class Health:
    """The recent results of one instance, and its ejection."""

    tier: Tier = field(factory=Tier)
    own: Counts = Counts()
    """The instance's results in the current comparison, which begins with an error or ejection."""
    total_before: Counts = Counts()
    """The results of all instances when that comparison began."""
    consecutive: int = 0
    """The number of failures since the last success."""
    unanswered: float = 0.0
    """The share of its attempts that got no answer, as a moving average over `REQUEST_VOLUME`."""
    ejected: Failure | None = None
    """The reason of the present ejection."""
    duration: float = 0.0
    """The seconds of its last ejection."""
    changed_at: float = -inf
    """The time at which an ejection last began or ended."""
    epoch: int = 0
    """Increases whenever an ejection begins, is prolonged or ends."""
    probe_at: float = inf
    probation: float = 0.0
    """The seconds for which the body of a probe must last; 0 unless a body has failed last."""
    streaming_since: float | None = None
    """When the oldest running probe got its head, if there is such a probe."""
    harm: float = 0.0
    """The error rate of all instances together in the comparison that ejected it."""
    served: bool = False
    """True if it had successes between the errors of that comparison."""


class OutlierDetector:
    """Judges the instances of one service."""

    def __init__(self, ejection: float, ejection_max: float) -> None:
        self.instances: Sequence[Health] = ()
        """The instances that the registry reports as usable."""
        self.epoch = 0
        """Increases with the epoch of any instance."""
        self._ejection = ejection
        self._ejection_max = ejection_max
        self._total = Counts()
        self._last_error_at: dict[Health, float] = {}
        """The time of each instance's last error answer since the last success of any instance."""
        self._streaks: dict[Tier, _Streak] = {}

    def update(self, instances: Sequence[Health]) -> None:
        """Replace the instances."""
        self.instances = instances
        self._last_error_at = {
            health: self._last_error_at[health]
            for health in instances
            if health in self._last_error_at
        }
        self._limit_ejections()

    def count_attempt(self, tier: Tier) -> None:
        """Record that an attempt has begun."""
        if streak := self._streaks.get(tier):
            streak.attempts += 1

    def end_streak(self, tier: Tier) -> None:
        """Record that a tier does not fail every request."""
        self._streaks.pop(tier, None)

    def succeeded(self, health: Health, *, now: float) -> None:
        """Record a success, which ends an ejection."""
        self._count_result(health, SUCCESS)
        self._last_error_at.clear()
        self.end_streak(health.tier)
        health.consecutive = 0
        health.unanswered -= health.unanswered / REQUEST_VOLUME
        if health.ejected:
            self.restore(health)
            health.changed_at = now

    def head_ends_ejection(self, health: Health, *, now: float) -> bool:
        """Record a good head from an ejected instance, and return whether it counts as a success.

        If not, another probe is due when the probation is over, and its head will count.
        """
        if health.streaming_since is None:
            health.streaming_since = now
        probation_ends = health.streaming_since + health.probation
        health.probe_at = min(health.probe_at, probation_ends)
        return now >= probation_ends

    def abandoned(self, health: Health, *, is_probe: bool, now: float) -> None:
        """Record an attempt whose caller gave up, which proves nothing."""
        health.streaming_since = None
        if is_probe:
            health.probe_at = now + health.duration

    def failed(
        self,
        health: Health,
        failure: Failure,
        *,
        is_probe: bool,
        has_key: bool,
        body_seconds: float,
        now: float,
    ) -> None:
        """Record a failure. `body_seconds` is how long the attempt took if it had a good head."""
        # With one key, the other instances get no requests, and so they are a reserve.
        has_reserve = has_key and self._fails_alone(health, now)
        stall_max = PROBE_STALL_SECONDS_MAX if is_probe else STALL_SECONDS_MAX
        health.probation = STALL_MARGIN * min(body_seconds, stall_max)
        health.streaming_since = None
        self._count_result(health, ERROR)
        self._extend_streak(health.tier, now)
        if failure is Failure.SERVER_ERROR:
            self._last_error_at[health] = now
        health.consecutive += 1
        health.unanswered += ((failure is Failure.NO_ANSWER) - health.unanswered) / REQUEST_VOLUME
        if health.ejected:
            if is_probe:
                self._eject(health, failure, 2 * health.duration, now)
        elif self._is_outlier(health, failure, has_reserve=has_reserve):
            relapsed = now - health.changed_at < INTERVAL_SECONDS
            health.harm = (self._total - health.total_before).rate
            health.served = health.consecutive < health.own.errors
            self._eject(health, failure, 2 * health.duration if relapsed else 0.0, now)
        self._limit_ejections()
        self._undo_ineffective_ejections()

    def excuse(self, failed: Collection[Health]) -> None:
        """Undo the ejections by a request that has failed at several instances which had worked."""
        if len(failed) > 1 and all(health.consecutive == 1 for health in failed):
            for health in failed:
                self.restore(health)
                health.duration = 0.0

    def restore(self, health: Health) -> None:
        """End an ejection, if there is one."""
        if health.ejected:
            self._begin_epoch(health, None)

    def _begin_epoch(self, health: Health, ejected: Failure | None) -> None:
        health.ejected = ejected
        health.own = Counts()
        health.streaming_since = None
        health.epoch += 1
        self.epoch += 1

    def _count_result(self, health: Health, result: Counts) -> None:
        if health.own.results >= REQUEST_VOLUME and not health.ejected:
            health.own = Counts()
        if result.errors and not health.own.results and not health.ejected:
            health.total_before = self._total
        if result.errors or health.own.results or health.ejected:
            health.own += result
        self._total += result

    def _fails_alone(self, health: Health, now: float) -> bool:
        """Return whether no other instance has responded with an error since the last success.

        Old errors do not count, because an instance without requests cannot show its recovery.
        """
        since = now - self._ejection_max
        return all(other is health or at < since for other, at in self._last_error_at.items())

    def _extend_streak(self, tier: Tier, now: float) -> None:
        """Count a failure, and forget old ones of later tiers, which may have recovered unseen."""
        streak = self._streaks.setdefault(tier, _Streak())
        streak.failures += 1
        streak.last_at = now
        self._streaks = {
            other: streak
            for other, streak in self._streaks.items()
            if other <= tier or now < streak.last_at + self._ejection_max
        }

    def _bypassed_tiers(self) -> set[Tier]:
        """Return the tiers that are down, and whose requests a later tier can take."""
        down = {tier for tier, streak in self._streaks.items() if streak.is_outage}
        working = {health.tier for health in self.instances if not health.ejected} - down
        return {tier for tier in down if any(other > tier for other in working)}

    def _compared_instances(self) -> list[Health]:
        """Return the instances whose ejections are limited, and undone if they do not help."""
        bypassed = self._bypassed_tiers()
        return [health for health in self.instances if health.tier not in bypassed]

    def _peer_counts(self, health: Health) -> Counts:
        """Return the results of the other instances during the comparison of this one."""
        return self._total - health.total_before - health.own

    def _is_outlier(self, health: Health, failure: Failure, *, has_reserve: bool) -> bool:
        own = health.own
        others = self._peer_counts(health)
        if (
            failure is Failure.NO_ANSWER
            and self._median_failure_rate(health) ** health.consecutive <= CHANCE
        ):
            return True
        if health.consecutive >= CONSECUTIVE_FAILURES and health.tier in self._bypassed_tiers():
            return True
        if own.errors < CONSECUTIVE_FAILURES:
            return False
        if failure is Failure.SERVER_ERROR and self._ejection_budget() < 1:
            return False
        if others.errors == others.results:  # only an ejection can show if the reserve does better
            return has_reserve and health.consecutive >= CONSECUTIVE_FAILURES
        g = 2 * (own.log_likelihood + others.log_likelihood - (own + others).log_likelihood)
        return own.rate >= others.rate + RATE_MARGIN and g >= SIGNIFICANCE

    def _median_failure_rate(self, health: Health) -> float:
        """Return the median rate of missing answers at the other instances that are in use."""
        rates = sorted(
            other.unanswered
            for other in self.instances
            if other is not health and not other.ejected
        )
        return rates[(len(rates) - 1) // 2] if rates else 0.0

    def _eject(self, health: Health, failure: Failure, duration: float, now: float) -> None:
        self._begin_epoch(health, failure)
        health.duration = min(max(duration, self._ejection), self._ejection_max)
        health.changed_at = now
        health.probe_at = now + health.duration
        health.total_before = self._total

    def _ejection_budget(self) -> int:
        """Return the number of further instances that their answers may eject."""
        reasons = [health.ejected for health in self._compared_instances()]
        answering = len(reasons) - reasons.count(Failure.NO_ANSWER)
        return answering // 2 - reasons.count(Failure.SERVER_ERROR)

    def _limit_ejections(self) -> None:
        compared = self._compared_instances()
        ejected = [health for health in compared if health.ejected is Failure.SERVER_ERROR]
        for health in ejected[: max(0, -self._ejection_budget())]:
            self.restore(health)

    def _undo_ineffective_ejections(self) -> None:
        """End the ejections since which the others fail as often as all instances did before.

        Then the error is common to all, or the others are overloaded without that instance.
        """
        in_use = (health.consecutive for health in self.instances if not health.ejected)
        all_fail = min(in_use, default=0) >= CONSECUTIVE_FAILURES
        for health in self._compared_instances():
            if health.ejected is Failure.SERVER_ERROR:
                others = self._peer_counts(health)
                limit = health.harm if health.served else 1 - RATE_MARGIN
                if all_fail or (others.errors >= CONSECUTIVE_FAILURES and others.rate >= limit):
                    self.restore(health)
