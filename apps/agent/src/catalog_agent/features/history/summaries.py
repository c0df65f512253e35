"""The building blocks of an overview, shared by all of its sources."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from attrs import evolve

from catalog import Instance, MemberHealth, Status
from catalog.lowlevel import SEVERITY
from catalog_agent.features.history.causes import NO_ANSWER, why_failing
from catalog_agent.features.history.values import OverviewReport, Problem, ServiceSummary

TAGS_SHOWN: Final = 8
FAILING_SHOWN: Final = 3
PROBLEMS_MAX: Final = 100


def failing_first(report: OverviewReport) -> OverviewReport:
    """Return an overview with sorted lists, and with a problem for each failing service."""
    services = sorted(report.services, key=lambda s: (not s.critical, not s.warning, s.name))
    problems = [problem for problem in report.problems if problem.kind != "service"]
    problems += [_service_problem(summary) for summary in services[:PROBLEMS_MAX] if summary.cause]
    return evolve(
        report,
        nodes=tuple(sorted(report.nodes, key=lambda node: -SEVERITY[node.status])),
        services=tuple(services),
        problems=tuple(sorted(problems, key=lambda node: -SEVERITY[node.status])[:PROBLEMS_MAX]),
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
    counts = Counter(instance.status for instance in instances)
    return ServiceSummary(
        name,
        counts[Status.PASSING],
        counts[Status.WARNING],
        counts[Status.CRITICAL],
        tuple(sorted({tag for instance in instances for tag in instance.service.tags}))[
            :TAGS_SHOWN
        ],
        _describe_failing(
            [instance for instance in instances if instance.status is not Status.PASSING]
        ),
    )


def _describe_failing(failing: Sequence[Instance]) -> str:
    """Return why the worst of these instances fails, name the next ones, and count the rest."""
    if not failing:
        return ""
    shown = sorted(failing, key=lambda instance: -SEVERITY[instance.status])[:FAILING_SHOWN]
    first, *others = (f"{instance.service.id} on {instance.node.name}" for instance in shown)
    text = f"{first}: {why_failing(shown[0])}"
    if others:
        text += f"; also failing: {', '.join(others)}"
    if rest := len(failing) - len(shown):
        text += f" and {rest} more"
    return text


def _service_problem(summary: ServiceSummary) -> Problem:
    """Return the problem of a service with failing instances."""
    failing = summary.warning + summary.critical
    text = f"service {summary.name}: {failing} of {failing + summary.passing} instances failing"
    status = Status.CRITICAL if summary.critical else Status.WARNING
    return Problem("service", status, text, summary.cause, service=summary.name)


def with_gossip(summary: ServiceSummary, other: ServiceSummary) -> ServiceSummary:
    """Return a service's summary, including its gossip instances."""
    cause = summary.cause or other.cause
    if summary.cause and other.cause:
        cause += f"; {other.warning + other.critical} more with gossip replication"
    return ServiceSummary(
        summary.name,
        summary.passing + other.passing,
        summary.warning + other.warning,
        summary.critical + other.critical,
        tuple(sorted({*summary.tags, *other.tags})),
        cause,
    )
