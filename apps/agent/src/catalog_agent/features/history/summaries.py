"""The building blocks of an overview, shared by all of its sources."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from attrs import evolve

from catalog import Instance, Status
from catalog.lowlevel import SEVERITY
from catalog.operator import MemberHealth
from catalog_agent.features.history.causes import NO_ANSWER, why_failing
from catalog_agent.features.history.values import OverviewReport, Problem, ServiceSummary

TAGS_SHOWN: Final = 8
FAILING_SHOWN: Final = 3
PROBLEMS_MAX: Final = 100


def failing_first(report: OverviewReport) -> OverviewReport:
    """Return an overview with sorted lists, and with a problem for each failing service."""
    services = sorted(report.services, key=lambda s: (not s.critical, not s.warning, s.name))
    problems = [one for one in report.problems if one.kind != "service"]
    problems += [_service_problem(one) for one in services[:PROBLEMS_MAX] if one.cause]
    return evolve(
        report,
        nodes=tuple(sorted(report.nodes, key=lambda one: -SEVERITY[one.status])),
        services=tuple(services),
        problems=tuple(sorted(problems, key=lambda one: -SEVERITY[one.status])[:PROBLEMS_MAX]),
    )


def member_problems(name: str, health: MemberHealth | None) -> list[Problem]:
    """Return the problem of an agent that gossip suspects, or has declared failed."""
    if health is MemberHealth.FAILED:
        cause = f"{NO_ANSWER}; start it again, or give it up with `catalog force-leave`"
        return [Problem("node", Status.CRITICAL, f"{name} has failed", cause, name)]
    if health is MemberHealth.SUSPECT:
        return [Problem("node", Status.WARNING, f"{name} may have failed", NO_ANSWER, name)]
    return []


def summarize(name: str, instances: Sequence[Instance]) -> ServiceSummary:
    """Return the summary of a service that has at least one instance."""
    counts = Counter(one.status for one in instances)
    return ServiceSummary(
        name,
        counts[Status.PASSING],
        counts[Status.WARNING],
        counts[Status.CRITICAL],
        tuple(sorted({tag for one in instances for tag in one.service.tags}))[:TAGS_SHOWN],
        _describe_failing([one for one in instances if one.status is not Status.PASSING]),
    )


def _describe_failing(failing: Sequence[Instance]) -> str:
    """Return why the worst of these instances fails, name the next ones, and count the rest."""
    if not failing:
        return ""
    shown = sorted(failing, key=lambda one: -SEVERITY[one.status])[:FAILING_SHOWN]
    first, *others = (f"{one.service.id} on {one.node.name}" for one in shown)
    text = f"{first}: {why_failing(shown[0])}"
    if others:
        text += f"; also failing: {', '.join(others)}"
    if rest := len(failing) - len(shown):
        text += f" and {rest} more"
    return text


def _service_problem(one: ServiceSummary) -> Problem:
    """Return the problem of a service with failing instances."""
    failing = one.warning + one.critical
    text = f"service {one.name}: {failing} of {failing + one.passing} instances failing"
    status = Status.CRITICAL if one.critical else Status.WARNING
    return Problem("service", status, text, one.cause, service=one.name)


def with_gossip(one: ServiceSummary, other: ServiceSummary) -> ServiceSummary:
    """Return a service's summary, including its gossip instances."""
    cause = one.cause or other.cause
    if one.cause and other.cause:
        cause += f"; {other.warning + other.critical} more with gossip replication"
    return ServiceSummary(
        one.name,
        one.passing + other.passing,
        one.warning + other.warning,
        one.critical + other.critical,
        tuple(sorted({*one.tags, *other.tags})),
        cause,
    )
