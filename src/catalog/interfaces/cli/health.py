"""`catalog operator health`: whether the next server can be stopped safely."""

from __future__ import annotations

import argparse
import sys
import time

import attrs

import catalog
from catalog.cluster.operator import Health, HealthReport, ServerHealth
from catalog.cluster.requests import Info
from catalog.config import SERVERS_MAX
from catalog.interfaces.cli.asking import ask
from catalog.interfaces.cli.exit_status import USAGE, Failure
from catalog.interfaces.cli.output import print_json, print_table, say, yes_or_no
from catalog.interfaces.cli.queries import consistency

__all__ = ["problem_of", "run"]

PAUSE_SECONDS = 0.5
"""Time between two attempts with `--wait`."""


def run(options: argparse.Namespace) -> None:
    """Show the health of the servers; raise `Failure` if there is a problem after `--wait`."""
    options.deadline, last = time.monotonic() + options.wait, ""
    while True:
        try:
            return ask(_check, options)
        except Failure as failure:
            if failure.status == USAGE or time.monotonic() >= options.deadline:
                raise
            if str(failure) != last:
                last = str(failure)
                reason = last.removeprefix("operator health: ").partition("; start it")[0]
                sys.stderr.write(f"waiting: {reason}\n")
        time.sleep(PAUSE_SECONDS)


async def _check(client: catalog.Catalog, options: argparse.Namespace) -> None:
    info = await client.ask(Info())
    try:
        report = await client.ask(Health(consistency(options)))
    except catalog.PermissionDenied:
        options.deadline = 0.0  # waiting does not help
        raise
    problem = problem_of(report, options.tolerance)
    if info.agent is catalog.Role.SERVER and info.name not in [one.name for one in report.servers]:
        problem = problem or f"{info.name} has not joined yet"
    if not problem or time.monotonic() >= options.deadline:
        _show(report, options)
    if problem:
        raise Failure(f"operator health: {problem}")


def problem_of(report: HealthReport, tolerance: int | None) -> str:
    """Return why no server should be stopped now; empty if there is no such reason."""
    servers = report.servers
    unhealthy = ", ".join(one.name for one in servers if not one.healthy)
    joining = [one.name for one in servers if not one.voter]
    if report.conflicting:
        names = ", ".join(report.conflicting)
        return f"conflict: servers of another Raft cluster are here ({names}); let them leave"
    if report.failure_tolerance < 0:
        return f"no majority of the voters is healthy; unhealthy: {unhealthy}"
    if not any(one.leader for one in servers):
        return "there is no leader"
    if not report.healthy:
        return f"not all servers are healthy; unhealthy: {unhealthy}"
    if tolerance is None and joining and len(servers) - len(joining) < SERVERS_MAX:
        return f"not voting yet: {', '.join(joining)}"
    if report.failure_tolerance < (report.tolerance_expected if tolerance is None else tolerance):
        return "too few servers vote: add servers, or accept this with a lower --tolerance"
    return ""


def _show(report: HealthReport, options: argparse.Namespace) -> None:
    if options.json:
        print_json(attrs.asdict(report))
        return
    rows = [
        (
            one.name,
            one.standing,
            "other cluster" if one.name in report.conflicting else _role(one),
            yes_or_no(one.healthy),
            f"{one.stable:.0f} s" if one.stable else "-",
            "-" if one.contact is None else f"{one.contact:.3f} s",
            "-" if one.last_index is None else one.last_index,
        )
        for one in report.servers
    ]
    print_table(("name", "gossip", "role", "healthy", "for", "contact", "index"), rows)
    wanted = report.tolerance_expected if options.tolerance is None else options.tolerance
    say(f"voters that may fail: {max(0, report.failure_tolerance)}, expected: {wanted}")


def _role(one: ServerHealth) -> str:
    if one.leader:
        return "leader"
    return "voter" if one.voter else "learner" if one.learner else "waits to join"
