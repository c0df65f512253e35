"""`catalog history` and `catalog top`: the web UI's data in a terminal."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

import trio

import catalog
from catalog.lowlevel import TableListing
from catalog.operator import AgentStatus, Operator
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import CONTROL, Table, say, say_coloured, table
from catalog_agent.cli.parameters import Count, Stale, consistency
from catalog_agent.cli.tables import summary
from catalog_agent.exit_status import Failure
from catalog_agent.features.history import History, HistoryKind, Overviews
from catalog_agent.monitoring import describe_overview, load_overview, parse_time, to_json
from catalog_agent.registry import AgentRegistry
from quorumkit import reason_of

PAUSE_SECONDS: Final = 0.25
WAIT_SECONDS: Final = 2.0
"""The shortest and the longest time between two screens."""
ENTER = "\x1b[?1049h\x1b[?25l"
"""Switches to the terminal's alternate screen."""
LEAVE = "\x1b[?25h\x1b[?1049l"
"""Switches back to the normal screen."""
CLEAR = "\x1b[H\x1b[J"
"""Clears the screen."""


async def history(
    search: str = "",
    /,
    *,
    kind: HistoryKind | None = None,
    service: str = "",
    node: str = "",
    limit: Count = 100,
    at: str = "",
    stale: Stale = False,
    via: Anywhere = ANYWHERE,
) -> None:
    """List recent changes with time, cause and origin.

    Args:
        search: List only events that contain this text.
        kind: List only events of this kind.
        service: List only events for this service.
        node: List only events for this node.
        limit: The number of recent events to list.
        at: List the instances as of this time instead, such as 2026-03-01T14:02:10.

    """
    if at and (search or kind or node):
        raise Failure("--at lists instances, which only --service selects")
    options = catalog.ReadOptions(consistency(stale=stale))
    async with via.connect(AgentRegistry, filtered=True) as client:
        if at:
            reply = await client.query(options, History.instances_at, parse_time(at), service)
            found = to_json(reply.value)
            columns = ("service", "id", "node", "address", "port", "status")
            via.show(found, Table(columns, _cells(found, *columns)))
            return
        found_events = await client.query(
            options, History.events, kind, service, node, search, limit
        )
    events = to_json(found_events.value)
    rows = [_event(event, "%F %T") for event in events[::-1]]
    via.show(events, Table(("time", "origin", "event"), rows))


async def top(*, once: bool = False, via: Anywhere = ANYWHERE) -> None:
    """Show a live view of the cluster, its services and its history.

    For a registry with only custom tables, the view shows the members and the tables.

    Args:
        once: Print once and exit. This is the default without a terminal.

    """
    async with via.connect(AgentRegistry, filtered=True) as client:
        try:
            overview = await describe_overview(client, await client.call(Overviews.overview))
        except catalog.ProtocolError:  # an application's own registry does not offer it
            overview = await _load_own_registry(client)
        if via.json or once or not sys.stdout.isatty():
            via.show(overview, *screen(overview))
            return
        try:
            say(ENTER)
            await _follow(client, overview)
        finally:
            say(LEAVE)


async def _follow(client: catalog.Catalog, overview: dict[str, Any]) -> None:
    notice = ""
    while True:
        columns, rows = shutil.get_terminal_size()
        lines = [*screen(overview, rows - 2), notice or "Ctrl-C quits."]
        sys.stdout.write(CLEAR)
        say_coloured(fitted(line, columns) for line in lines)
        await trio.sleep(PAUSE_SECONDS)
        try:
            with trio.fail_after(3 * WAIT_SECONDS):
                overview = await _load_next(client, overview)
            notice = ""
        except (catalog.QuorumError, trio.TooSlowError) as error:
            notice = f"OUTDATED: {reason_of(error) or 'no agent answers'}"


async def _load_next(client: catalog.Catalog, overview: dict[str, Any]) -> dict[str, Any]:
    if "tables" not in overview:
        return await load_overview(client, overview["version"], WAIT_SECONDS)
    await trio.sleep(WAIT_SECONDS)
    return await _load_own_registry(client)


async def _load_own_registry(client: catalog.Catalog) -> dict[str, Any]:
    """Return what each registry can tell, whichever parts it has."""
    info = await client.call(AgentStatus.info)
    health = None
    with trio.move_on_after(WAIT_SECONDS), suppress(catalog.QuorumError):  # it needs a permission
        health = await client.call(Operator.health, stale=True)
    servers = health.servers if health else ()
    return {
        "datacenter": info.datacenter,
        "time_ms": int(time.time() * 1000),
        "leader": next((server.name for server in servers if server.leader), info.leader),
        "knows_leader": health is not None or info.role is not None,
        "failure_tolerance": health and max(0, health.failure_tolerance),
        "members": to_json(await client.members()),
        "servers": to_json(servers),
        "tables": to_json(await client.read_stale(TableListing.tables)),
    }


def screen(overview: dict[str, Any], rows_max: int = sys.maxsize) -> list[str]:
    """Return the lines of `catalog top`; the longest tables are cut until they fit."""
    if "tables" in overview:
        raft, tables = _custom_registry_view(overview)
    else:
        raft, tables = _standard_registry_view(overview)
    height = min(rows_max, max(map(len, tables)))
    while height > 3 and sum(min(len(rows), height) + 1 for rows in tables) >= rows_max:
        height -= 1
    if (tolerance := overview["failure_tolerance"]) is not None:
        raft += f", failure tolerance: {tolerance}"
    now = _local_time(overview["time_ms"], "%T")
    lines = [f"{overview['datacenter']} at {now}: {raft}"]
    for rows in tables:
        cut = [*rows[: height - 1], f"... and {len(rows) - height + 1} more"]
        lines += ["", *(rows if len(rows) <= height else cut)]
    return lines


def _custom_registry_view(overview: dict[str, Any]) -> tuple[str, list[list[str]]]:
    """Return the state of Raft and the tables for a registry without the agent's parts."""
    problems = {server["name"]: server["problem"] for server in overview["servers"]}
    members = [member | {"problem": problems.get(member["name"])} for member in overview["members"]]
    members.sort(key=lambda member: (member["health"] == "alive", member["role"] != "server"))
    columns = ("name", "address", "health", "role", "problem")
    listed = summary(overview["tables"])
    raft = _leader(overview) if overview["knows_leader"] else "the leader is not known here"
    return raft, [
        table(("NODE", "ADDRESS", "HEALTH", "ROLE", "PROBLEM"), _cells(members, *columns)),
        table([name.upper() for name in listed.header], listed.rows),
    ]


def _standard_registry_view(overview: dict[str, Any]) -> tuple[str, list[list[str]]]:
    """Return the state of Raft, and the tables of problems, nodes, services and events."""
    servers = {server["name"]: server for server in overview["servers"]}
    nodes = [node | servers.get(node["name"], {}) for node in overview["nodes"]]
    nodes.sort(key=lambda node: (node["status"] == "passing", node["name"] not in servers))
    problems = [(problem["status"], _describe_event(problem)) for problem in overview["problems"]]
    tables = [
        table(("STATUS", "PROBLEM"), problems or [("passing", "none")]),
        table(
            ("NODE", "ADDRESS", "HEALTH", "ROLE", "TERM", "LAG"),
            _cells(nodes, "name", "endpoint", "health", "role", "term", "lag"),
        ),
        table(
            ("SERVICE", "PASSING", "WARNING", "CRITICAL", "TAGS"),
            _cells(overview["services"], "name", "passing", "warning", "critical", "tags"),
        ),
        table(("TIME", "ORIGIN", "EVENT"), (_event(event, "%T") for event in overview["events"])),
    ]
    raft = f"{_leader(overview)}, term {overview['term']}"
    return "no servers" if overview["serverless"] else raft, tables


def _leader(overview: dict[str, Any]) -> str:
    return f"leader {overview['leader']}" if overview["leader"] else "NO LEADER"


def fitted(line: str, columns: int) -> str:
    """Fit a line to the terminal, truncating it at a word boundary with an ellipsis."""
    if len(line) <= columns:
        return line
    words = line[: columns - 3].rpartition(" ")[0].rstrip()
    return f"{words} ..." if words else line[:columns]


def _event(event: dict[str, Any], pattern: str) -> Sequence[str]:
    return _local_time(event["time_ms"], pattern), event["origin"], _describe_event(event)


def _local_time(time_ms: int, pattern: str) -> str:
    return time.strftime(pattern, time.localtime(time_ms / 1000))


def _describe_event(event: dict[str, Any]) -> str:
    return _cell(f"{event['text']}: {event['cause']}" if event["cause"] else event["text"])


def _cells(rows: Iterable[dict[str, Any]], *names: str) -> list[list[str]]:
    return [[_cell(row.get(name)) for name in names] for row in rows]


def _cell(value: object) -> str:
    """Return a value as text, without characters that could control the terminal."""
    if isinstance(value, list | tuple):
        value = ",".join(value)
    return "-" if value in (None, "") else CONTROL.sub("?", str(value))
