"""Derives a check's status from its results, by Consul's rules.

* Thresholds: a check becomes passing after a number of successes in a row, and critical after a
  number of failures in a row. A warning counts as a success, because the service answers.
* TTL: a TTL check becomes critical when it receives no report for its TTL. Each report restarts the
  TTL, even a failing one, because it proves that the application is running.
* Removal: a check that stays critical for `deregister_critical_after` removes its service.
"""

from __future__ import annotations

from math import inf

from attrs import define, field

from catalog._cluster.validation import evolve_unchecked
from catalog._registry.instance_rules import is_news
from catalog._registry.services.checks import Check, Probe, Status, TtlCheck
from catalog._registry.services.values import CheckState
from catalog.limits import clip

REMINDER_SECONDS = 30.0
"""The shortest time between two log lines about a check whose status has not changed."""


@define
class CheckRun:
    """A check of this agent, from its registration on."""

    check: Check
    state: CheckState
    """The state that the catalog should have."""
    _reported_at: float
    """Time of the last report to a TTL check; at first the time of its registration."""
    _successes: int = field(default=0, init=False)
    _failures: int = field(default=0, init=False)
    _critical_since: float = field(default=inf, init=False)
    """`inf` unless the check is critical."""
    logged: tuple[str, float] = field(default=("", -inf), init=False)
    """The output that was logged last, and when."""

    def __attrs_post_init__(self) -> None:
        if self.state.status is Status.CRITICAL:
            self._critical_since = self._reported_at

    @classmethod
    def begin(cls, id: str, check: Check, *, now: float, service: str = "") -> CheckRun:
        """Return a check without results; a TTL check has its full TTL until the first report."""
        return cls(check, CheckState.begin(id, check, service), now)

    def redefine(self, check: Check, *, service: str = "") -> None:
        """Replace the definition; the status stays until the next result."""
        new = CheckState.begin(self.state.id, check, service)
        self.check = check
        self.state = evolve_unchecked(new, status=self.state.status, output=self.state.output)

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
            self._failures = self._failures + 1
            self._successes = 0
        else:
            self._successes = self._successes + 1
            self._failures = 0
        settled = self._apply_thresholds(status)
        return settled is not None and self._set_status(settled, output, now=now)

    def has_new_reason(self, *, now: float) -> bool:
        """Return true if the check still fails, but not for the reason last logged."""
        output, time = self.logged
        failing = self.state.status is not Status.PASSING
        return failing and self.state.output != output and now - time >= REMINDER_SECONDS

    def expire(self, *, now: float) -> bool:
        """Make a TTL check critical if its TTL is over; return whether it was."""
        if now < self.expires_at:
            return False
        text = "TTL expired"
        if self.state.output:
            text += f" (last output before timeout follows): {self.state.output}"
        return self._set_status(Status.CRITICAL, text, now=now)

    @property
    def expires_at(self) -> float:
        """The end of the TTL; `inf` if there is none, or the check is critical already."""
        if isinstance(self.check, TtlCheck) and self.state.status is not Status.CRITICAL:
            return self._reported_at + self.check.ttl
        return inf

    @property
    def removes_at(self) -> float:
        """The time at which the service is removed if the check stays critical."""
        seconds = self.check.deregister_critical_after
        return inf if seconds is None else self._critical_since + seconds

    def _apply_thresholds(self, status: Status) -> Status | None:
        """Return the status after this result; `None` if a threshold is not reached yet."""
        check = self.check
        if not isinstance(check, Probe):
            return status
        if status is not Status.CRITICAL:
            return status if self._successes >= check.success_before_passing else None
        if self._failures >= check.failures_before_critical:
            return status
        warning = check.failures_before_warning
        return Status.WARNING if warning is not None and self._failures >= warning else None

    def _set_status(self, status: Status, output: str, *, now: float) -> bool:
        before = self.state.status
        former_output = self.state.output
        if status is not before or output != self.state.output:
            self.state = evolve_unchecked(self.state, status=status, output=clip(output))
        if status is not Status.CRITICAL:
            self._critical_since = inf
        elif before is not Status.CRITICAL:
            self._critical_since = now
        return is_news(status, output, former_status=before, former_output=former_output)
