"""Derives a check's status from its results, by Consul's rules.

* Thresholds: a check becomes passing after a number of successes in a row, and critical after a
  number of failures in a row. A warning counts as a success, because the service answers.
* TTL: a TTL check becomes critical when it receives no report for its TTL. Each report restarts the
  TTL, even a failing one, because it proves that the application is running.
* Removal: a check that stays critical for `deregister_critical_after` removes its service.
"""

from __future__ import annotations

from math import inf
from typing import Final

from attrs import define, field

from catalog._cluster.validation import evolve_unchecked
from catalog._registry.instance_rules import is_news
from catalog._registry.services.checks import Check, Probe, Status, TtlCheck
from catalog._registry.services.values import CheckState
from catalog.limits import clip

REMINDER_SECONDS: Final = 30.0
"""The shortest time between two log lines about a check whose status has not changed."""


@define
class CheckRun:
    """A registered check, with the state that its results have led to."""

    check: Check
    state: CheckState
    """The state that the catalog should have."""
    _reported_at: float
    """Time of the last report to a TTL check; at first the time of its registration."""
    _successes: int = field(default=0, init=False)
    _failures: int = field(default=0, init=False)
    _status_since: float = field(init=False)
    """The time at which the check got its current status."""
    _logged_output: str = field(default="", init=False)
    _logged_at: float = field(default=-inf, init=False)

    def __attrs_post_init__(self) -> None:
        self._status_since = self._reported_at

    @classmethod
    def begin(cls, id: str, check: Check, *, now: float, service: str = "") -> CheckRun:
        """Return a check that has no result yet. A TTL check's TTL starts at `now`.

        `service` is the name of the check's service, or empty for a node check.
        """
        return cls(check, CheckState.begin(id, check, service), now)

    def redefine(self, check: Check, *, service: str = "") -> None:
        """Replace the definition; the status stays until the next result."""
        fresh = CheckState.begin(self.state.id, check, service)
        self.check = check
        self.state = evolve_unchecked(fresh, status=self.state.status, output=self.state.output)

    def resume(self, status: Status, output: str, *, now: float) -> None:
        """Continue with the result from before the agent's restart."""
        self._reported_at = now
        self._set_status(status, output, now=now)

    def observe(self, status: Status, output: str, *, now: float) -> bool:
        """Record a result; return True if it should be written to the catalog now.

        That is the case if the status changed, or if it is the first result of a check that is not
        healthy: its output says why.
        """
        self._reported_at = now
        if status is Status.CRITICAL:
            self._failures += 1
            self._successes = 0
        else:
            self._successes += 1
            self._failures = 0
        new_status = self._apply_thresholds(status)
        if new_status is None:
            return False
        return self._set_status(new_status, output, now=now)

    def mark_logged(self, *, now: float) -> None:
        """Note that the current output was logged."""
        self._logged_output = self.state.output
        self._logged_at = now

    def should_log_new_reason(self, *, now: float) -> bool:
        """Return whether to log that the check is still failing, but with a different output.

        Such a change is logged at most once in `REMINDER_SECONDS`.
        """
        is_failing = self.state.status is not Status.PASSING
        has_new_output = self.state.output != self._logged_output
        is_reminder_due = now - self._logged_at >= REMINDER_SECONDS
        return is_failing and has_new_output and is_reminder_due

    def expire(self, *, now: float) -> bool:
        """Make a TTL check critical if its TTL has expired. Return True if the status changed."""
        if now < self.expires_at:
            return False
        text = "TTL expired"
        if self.state.output:
            text += f" (last output before timeout follows): {self.state.output}"
        return self._set_status(Status.CRITICAL, text, now=now)

    @property
    def is_ttl_running(self) -> bool:
        """True for a TTL check that is not critical yet."""
        return self.expires_at < inf

    @property
    def expires_at(self) -> float:
        """The deadline for the next report; `inf` if no TTL is running."""
        if isinstance(self.check, TtlCheck) and self.state.status is not Status.CRITICAL:
            return self._reported_at + self.check.ttl
        return inf

    @property
    def removes_at(self) -> float:
        """The deadline for a critical check to recover before its service is removed, or `inf`."""
        seconds = self.check.deregister_critical_after
        if seconds is None or self.state.status is not Status.CRITICAL:
            return inf
        return self._status_since + seconds

    def _apply_thresholds(self, status: Status) -> Status | None:
        """Return the status after this result; `None` if a threshold is not reached yet."""
        check = self.check
        if not isinstance(check, Probe):
            return status
        if status is not Status.CRITICAL:
            has_recovered = self._successes >= check.success_before_passing
            return status if has_recovered else None
        if self._failures >= check.failures_before_critical:
            return Status.CRITICAL
        warning_threshold = check.failures_before_warning
        if warning_threshold is not None and self._failures >= warning_threshold:
            return Status.WARNING
        return None

    def _set_status(self, status: Status, output: str, *, now: float) -> bool:
        """Store a status and an output; return whether to write them to the catalog now."""
        former = self.state
        has_new_status = status is not former.status
        if has_new_status:
            self._status_since = now
        if has_new_status or output != former.output:
            self.state = evolve_unchecked(former, status=status, output=clip(output))
        return is_news(status, output, former_status=former.status, former_output=former.output)
