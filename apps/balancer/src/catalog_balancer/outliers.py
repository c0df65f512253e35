"""Outlier detection: the sans-IO rules for ejecting failing instances.

The terminology follows Envoy and gRPC's proposal A50. Both compare success rates only among five or
more instances with 100 requests each in 10 s, which one Python process seldom sends. Here an
instance is instead compared with all others combined, over the same window, using a test suited to
small samples.

* An instance that does not respond is ejected immediately, as in Finagle's "fail fast", unless the
  others fail so often that this is no surprise.
* An instance that responds with errors is ejected if its error rate is significantly higher than
  the others'. Such ejections never remove more than half of the responding instances.
* When its ejection expires, an instance gets one request, the probe, as in Finagle. A success ends
  the ejection, and a failure doubles it. So does another ejection soon afterwards.
* An attempt counts only if no ejection of its instance began or ended while it ran. A timeout
  reports on the past, and must not eject an instance that has recovered since.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import Enum, auto
from math import inf, log
from typing import Final

from attrs import define, frozen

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


@define(eq=False)
class Health:
    """The recent results of one instance, and its ejection."""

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
        self._ejection, self._ejection_max = ejection, ejection_max
        self._total = Counts()
        self._last_error_at: dict[Health, float] = {}
        """The time of each instance's last error answer since the last success of any instance."""

    def update(self, instances: Sequence[Health]) -> None:
        """Replace the instances."""
        self.instances = instances
        self._last_error_at = {
            health: self._last_error_at[health]
            for health in instances
            if health in self._last_error_at
        }
        self._limit_ejections()

    def succeeded(self, health: Health, *, now: float) -> None:
        """Record a success, which ends an ejection."""
        self._count_result(health, SUCCESS)
        self._last_error_at.clear()
        health.consecutive = 0
        health.unanswered -= health.unanswered / REQUEST_VOLUME
        if health.ejected:
            self.restore(health)
            health.changed_at = now

    def failed(
        self, health: Health, failure: Failure, *, is_probe: bool, has_reserve: bool, now: float
    ) -> None:
        """Record a failure; `has_reserve` is true if some instances get no requests so far."""
        self._count_result(health, ERROR)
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
        self._undo_ineffective_ejections()

    def fails_alone(self, health: Health, now: float) -> bool:
        """Return whether no other instance has responded with an error since the last success.

        Old errors do not count, because an instance without requests cannot show its recovery.
        """
        since = now - self._ejection_max
        return all(other is health or at < since for other, at in self._last_error_at.items())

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
        health.ejected, health.own = ejected, Counts()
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

    def _peer_counts(self, health: Health) -> Counts:
        """Return the results of the other instances during the comparison of this one."""
        return self._total - health.total_before - health.own

    def _is_outlier(self, health: Health, failure: Failure, *, has_reserve: bool) -> bool:
        own, others = health.own, self._peer_counts(health)
        if (
            failure is Failure.NO_ANSWER
            and self._median_failure_rate(health) ** health.consecutive <= CHANCE
        ):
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
        health.changed_at, health.probe_at = now, now + health.duration
        health.total_before = self._total
        self._limit_ejections()

    def _ejection_budget(self) -> int:
        """Return the number of further instances that their answers may eject."""
        reasons = [health.ejected for health in self.instances]
        answering = len(reasons) - reasons.count(Failure.NO_ANSWER)
        return answering // 2 - reasons.count(Failure.SERVER_ERROR)

    def _limit_ejections(self) -> None:
        ejected = [health for health in self.instances if health.ejected is Failure.SERVER_ERROR]
        for health in ejected[: max(0, -self._ejection_budget())]:
            self.restore(health)

    def _undo_ineffective_ejections(self) -> None:
        """End the ejections since which the others fail as often as all instances did before.

        Then the error is common to all, or the others are overloaded without that instance.
        """
        in_use = (health.consecutive for health in self.instances if not health.ejected)
        all_fail = min(in_use, default=0) >= CONSECUTIVE_FAILURES
        for health in self.instances:
            if health.ejected is Failure.SERVER_ERROR:
                others = self._peer_counts(health)
                limit = health.harm if health.served else 1 - RATE_MARGIN
                if all_fail or (others.errors >= CONSECUTIVE_FAILURES and others.rate >= limit):
                    self.restore(health)
