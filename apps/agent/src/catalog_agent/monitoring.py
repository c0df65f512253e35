"""The data that the web UI, `catalog top` and `catalog history` share, in its JSON form."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from typing import Any, Final

import trio
from attrs import evolve
from cattrs import Converter

from catalog import Catalog, ProtocolError, QuorumError
from catalog.operator import Membership, Operator, ServerHealth
from catalog_agent.features.history import OverviewReport, Overviews, poll_overview
from quorumkit import format_address

HEALTH_SECONDS_MAX: Final = 0.25
"""A leader that takes longer may have failed, and the overview must not wait for the next one."""

to_json: Final = Converter().unstructure


async def load_overview(
    catalog: Catalog, last_version: str = "", wait: float = 5.0
) -> dict[str, Any]:
    """Return the fields of `OverviewReport`, and `servers` with role, term and replication lag.

    Each node also has `endpoint`, its address with the port if known, and its agent's `version`.
    See `Overviews.overview` for the arguments.
    """
    try:
        report = await catalog.call(Overviews.overview, last_version, wait)
    except ProtocolError:  # the servers lack the history
        report = await poll_overview(catalog, last_version, wait)
    return await describe_overview(catalog, report)


async def describe_overview(catalog: Catalog, report: OverviewReport) -> dict[str, Any]:
    """Return the result of `load_overview` for a report that has arrived."""
    health: dict[str, ServerHealth] = {}
    if report.operator and report.leader is not None:
        with trio.move_on_after(HEALTH_SECONDS_MAX), suppress(QuorumError):
            found = await catalog.call(Operator.health)
            health = {server.name: server for server in found.servers}
            # The leader also knows the servers that are alive but do not keep up.
            tolerance = min(report.failure_tolerance or 0, max(0, found.failure_tolerance))
            report = evolve(report, failure_tolerance=tolerance)
    overview = to_json(report)
    versions = await catalog.call(Membership.versions)
    for node in overview["nodes"]:
        host = node["address"]
        port = node["port"]
        node["endpoint"] = host if port is None else format_address((host, port))
        node["version"] = versions.get(node["name"])
    return {**overview, "servers": _servers(report, health)}


def _servers(report: OverviewReport, health: dict[str, ServerHealth]) -> list[dict[str, Any]]:
    """Describe the servers; figures that only the leader knows may be `None`."""
    last = max((server.last_index or 0 for server in health.values()), default=0)
    found = []
    for node in report.nodes:
        if node.role != "server":
            continue
        server = health.get(node.name)
        if node.health in ("failed", "left"):
            role = node.health
        elif node.name == report.leader:
            role = "leader"
        elif report.leader is None:
            role = "electing"
        elif server is not None and not server.healthy:
            role = "unhealthy"
        else:
            role = "follower" if server is None or server.voter else "learner"
        found.append(
            {
                "name": node.name,
                "role": role,
                "voter": server.voter if server else not health and role != "left",
                "term": report.term if role == "leader" and report.term else server and server.term,
                "lag": last - server.last_index if server and server.last_index else None,
                "contact": server and server.contact,
            }
        )
    return found


def parse_time(text: str) -> int:
    """Return a time in ISO 8601 as milliseconds since 1970; without a zone it is local time.

    Raises:
        ValueError: the text is not in this format.

    """
    try:
        return round(datetime.fromisoformat(text).timestamp() * 1000)
    except (ValueError, OverflowError):
        raise ValueError(f"{text[:40]!r} is not a time such as 2026-03-01T14:02:10Z") from None
