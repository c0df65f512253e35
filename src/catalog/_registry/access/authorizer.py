"""The only place that allows or denies calls, whether to the replicated class or to an agent.

It knows nothing about individual methods or results; see `catalog._cluster.callers`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from logging import WARNING
from time import time
from typing import Any, Final, NamedTuple

from attrs import Factory, define, field

from catalog._cluster.callers import ANY_WRITE, READ, Access, Caller, Need
from catalog._cluster.log import log_event
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.access.audit import Audit, Request, Verdict
from catalog._registry.access.filtering import visible
from catalog._registry.access.permissions import Permissions
from catalog._registry.access.values import ANONYMOUS, Bearer
from catalog.errors import Denied
from quorumkit._error_codes import ErrorCode, with_code
from quorumkit._event_log import one_line

COMPILED_MAX: Final = 10_000
"""The maximum number of tokens whose compiled permissions are cached."""
REPORT_SECONDS: Final = 60.0
"""Report-only mode logs the same denial again after this time."""
REPORTS_MAX: Final = 1000
"""The maximum number of distinct denials logged per `REPORT_SECONDS`."""
IMPLICIT: Final = (
    ". The anonymous token is used implicitly when a request does not specify a token."
)


class _Compiled(NamedTuple):
    bearer: Bearer
    permissions: Permissions


_COMPILED: Final[dict[tuple[str, Access], _Compiled]] = {}
"""Threads share this cache without a lock, so it cannot be a `BoundedDict`."""


def permissions_of(bearer: Bearer) -> Permissions:
    """Return a bearer's permissions. Its rules are recompiled only when they change."""
    key = bearer.accessor, bearer.default
    compiled = _COMPILED.get(key)
    if compiled is None or compiled.bearer != bearer:
        permissions = Permissions(bearer.policies, bearer.default)
        compiled = _Compiled(bearer, permissions)
        if len(_COMPILED) >= COMPILED_MAX:
            _COMPILED.clear()
        _COMPILED[key] = compiled
    return compiled.permissions


class CheckedCaller(Caller):
    """The caller of one method, with the permissions of its token; see `Caller`."""

    def __init__(
        self, bearer: Bearer, *, report_only: bool, report: Callable[[str], None] | None = None
    ) -> None:
        """`report` is called with the text of each denial that report-only mode lets pass."""
        super().__init__()
        self.bearer: Bearer = bearer
        self.accessor: str = bearer.accessor
        self.permissions: Permissions = permissions_of(bearer)
        self.report_only: bool = report_only
        self._report = report
        self._has_filtered = False
        self._discloses_filtering = self.accessor != ANONYMOUS.accessor

    @property
    def filtered(self) -> bool:
        """Whether rows were hidden. For an anonymous caller, false until `disclose` is called."""
        return self._discloses_filtering and self._has_filtered and not self.report_only

    def disclose(self) -> None:
        """Let `filtered` tell even an anonymous caller that rows were hidden."""
        self._discloses_filtering = True

    def may(self, need: Need) -> bool:
        """Return whether the caller has a permission, or that permission is not enforced."""
        return not self._enforces(need) or self.missing((need,)) is None

    def require(self, *wanted: Need) -> None:
        """Raise `Denied` if an enforced permission is missing. Report any other missing one."""
        missing = self.missing(wanted)
        if missing is None:
            return
        enforced = self._missing_and_enforced(wanted)
        if enforced is not None:
            raise self._denial(enforced)
        if self._report is not None:
            self._report(self._describe_denial(missing))

    def may_read(self, resource: str, name: str = "") -> bool:
        """Return whether the caller may see a row, and record a denial for `filtered`.

        Report-only mode reports the first denial, and hides only what it still enforces.
        """
        if self.permissions.allows(resource, READ, name):
            return True
        need = Need(resource, READ, name)
        should_report = self.report_only and not self._has_filtered
        if should_report and self._report is not None:
            self._report(self._describe_denial(need))
        self._has_filtered = True
        return not self._enforces(need)

    def reads_all(self, *resources: str) -> bool:
        """Return whether the caller may read every name of each of these resources."""
        return all(map(self.permissions.reads_all, resources))

    def visible(self, value: Any) -> Any:
        """Return a value without the rows that the caller may not read; see `Caller.visible`."""
        return visible(value, self)

    def missing(self, wanted: Iterable[Need]) -> Need | None:
        """Return the first permission that the caller lacks, even if it is not enforced."""
        return self.permissions.missing(map(self._with_agent_name, wanted))

    def verdict(self, wanted: Sequence[Need]) -> Verdict:
        """Return whether `require` would allow, deny or only report a call with these needs."""
        if self.missing(wanted) is None:
            return "allowed"
        if self._missing_and_enforced(wanted) is None:
            return "reported"
        return "denied"

    def explain(self, wanted: Iterable[Need]) -> list[str]:
        """Describe each permission, together with the rule that allows or denies it."""
        return [
            f"{need}: {self.permissions.explain(need)}"
            for need in map(self._with_agent_name, wanted)
        ]

    def _missing_and_enforced(self, wanted: Iterable[Need]) -> Need | None:
        """Return the first enforced permission that the caller lacks."""
        # Filter first, so that a permission that is not enforced cannot mask one that is.
        return self.missing(filter(self._enforces, wanted))

    def _enforces(self, need: Need) -> bool:
        """Return whether a permission is enforced. Report-only mode still protects the tokens."""
        if not self.report_only:
            return True
        return need.resource == "acl" and not need.is_default

    def _with_agent_name(self, need: Need) -> Need:
        """Fill in the name of the called agent, if an `agent` permission names none."""
        if need.resource != "agent":
            return need
        if need.name or need.below:  # it already names an agent, or a prefix of names
            return need
        return evolve_unchecked(need, name=self.agent)

    def _denial(self, need: Need) -> Denied:
        """Return the error for a missing permission."""
        hint = IMPLICIT if self.accessor == ANONYMOUS.accessor else ""
        denial = Denied(f"Permission denied: {self._describe_denial(need)}{hint}")
        if need == ANY_WRITE:  # required by commands that have nothing to change
            return with_code(denial, ErrorCode.NO_OP)
        return denial

    def _describe_denial(self, need: Need) -> str:
        """Describe a denial in Consul's words, by which clients recognise it."""
        if self.accessor == ANONYMOUS.accessor:
            return f"anonymous token lacks permission {need}"
        return f"token with AccessorID '{self.accessor}' lacks permission {need}"


def may_discover(caller: Caller, service: str) -> bool:
    """Return whether a caller may read a service on at least one node, present or future."""
    if not isinstance(caller, CheckedCaller) or caller.report_only:
        return True  # nothing is enforced
    permissions = caller.permissions
    return permissions.allows("service", READ, service) and permissions.reads_any("node")


@define
class Authorizer:
    """One agent's additions to the replicated tokens: its clock and its logs.

    A server attaches it to its replica, where queries may use it from other threads.
    """

    is_enabled: bool = False
    """True if the agent's own settings demand access control."""
    wall_clock: Callable[[], float] = time
    _audit: Audit = Factory(Audit)
    _window_started_at: float = field(default=0.0, init=False)
    _logged_in_window: set[str] = field(factory=set, init=False)
    """The denials that `report` has logged in the current window of `REPORT_SECONDS`."""

    @property
    def is_audited(self) -> bool:
        """True if each decision is written to an audit log."""
        return self._audit.enabled

    def has_expired(self, expires: float | None) -> bool:
        """Return whether a token's expiry time has passed. With `None` it never expires."""
        return expires is not None and expires <= self.wall_clock()

    def check(self, request: Request, caller: CheckedCaller, wanted: Sequence[Need]) -> None:
        """Raise `Denied` unless the caller may make a request. Audit the decision."""
        if self.is_audited:
            verdict = caller.verdict(wanted)
            self._audit.write(request, caller.accessor, verdict, caller.explain(wanted))
        caller.require(*wanted)

    def note_unknown(self, request: Request, *, report_only: bool) -> None:
        """Audit a request whose token does not exist. In report-only mode, also report it."""
        verdict: Verdict = "reported" if report_only else "denied"
        self._audit.write(request, None, verdict, ["the token does not exist"])
        if report_only:
            self.report(request, "its token does not exist")

    def report(self, request: Request, reason: str) -> None:
        """Warn that a request would be denied.

        In each window of `REPORT_SECONDS`, repeated warnings and any beyond `REPORTS_MAX` are
        dropped.
        """
        self._start_window_if_due()
        host = request.host or "this agent"
        line = one_line(f"{request.name} would be denied: {reason} (from {host})")
        is_window_full = len(self._logged_in_window) >= REPORTS_MAX
        if line not in self._logged_in_window and not is_window_full:
            self._logged_in_window.add(line)
            log_event(WARNING, "denied", "%(reason)s", reason=line)

    def _start_window_if_due(self) -> None:
        """Forget the logged denials once `REPORT_SECONDS` have passed."""
        now = self.wall_clock()
        elapsed = abs(now - self._window_started_at)  # the clock may have been set back
        if elapsed >= REPORT_SECONDS:
            self._window_started_at = now
            self._logged_in_window = set()
