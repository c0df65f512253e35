"""`catalog history` and `catalog top`: the data of the web page in a terminal."""

from __future__ import annotations

import argparse
import shutil
import sys
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

import trio

import catalog
from catalog.features.history.requests import History, InstancesAt, Overview
from catalog.features.history.values import HistoryKind
from catalog.interfaces.cli.asking import ask
from catalog.interfaces.cli.output import print_json, print_table, say, say_coloured, table
from catalog.interfaces.monitoring import load_overview, parse_time, to_json
from catalog.limits import CONTROL
from catalog.store.query import Consistency

__all__ = ["run", "screen"]

PAUSE_SECONDS: Final = 0.25
WAIT_SECONDS: Final = 2.0
"""The shortest and the longest time between two screens."""
ENTER, LEAVE, CLEAR = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l", "\x1b[H\x1b[J"
"""Switch to the terminal's alternate screen and back; clear it."""


def run(options: argparse.Namespace) -> None:
    """Run the command."""
    ask(_top if options.command == "top" else _instances_at if options.at else _history, options)


async def _history(client: catalog.Catalog, options: argparse.Namespace) -> None:
    request = History(
        kind=options.kind and HistoryKind(options.kind),
        service=options.service,
        node=options.node,
        search=options.search,
        limit=options.limit,
        consistency=Consistency.STALE if options.stale else Consistency.DEFAULT,
    )
    events = to_json((await client.ask(request)).value)
    if options.json:
        print_json(events)
    else:
        print_table(("time", "origin", "event"), (_event(one, "%F %T") for one in events[::-1]))


async def _instances_at(client: catalog.Catalog, options: argparse.Namespace) -> None:
    if options.search or options.kind or options.node:
        raise ValueError("--at lists instances, which only --service selects")
    consistency = Consistency.STALE if options.stale else Consistency.DEFAULT
    request = InstancesAt(parse_time(options.at), options.service, consistency=consistency)
    found = to_json((await client.ask(request)).value)
    if options.json:
        print_json(found)
    else:
        columns = "service", "id", "node", "address", "port", "status"
        print_table(columns, _cells(found, *columns))


async def _top(client: catalog.Catalog, options: argparse.Namespace) -> None:
    overview = await load_overview(client, Overview())
    if options.json:
        print_json(overview)
    elif options.once or not sys.stdout.isatty():
        say("\n".join(screen(overview)))
    else:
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
        say_coloured(line[:columns] for line in lines)
        await trio.sleep(PAUSE_SECONDS)
        try:
            with trio.fail_after(3 * WAIT_SECONDS):
                overview = await load_overview(client, Overview(overview["version"], WAIT_SECONDS))
            notice = ""
        except (catalog.CatalogError, trio.TooSlowError) as error:
            notice = f"OUTDATED: {str(error) or 'no agent answers'}"


def screen(overview: dict[str, Any], rows_max: int = sys.maxsize) -> list[str]:
    """Return the lines of `catalog top`; the longest tables are cut until they fit."""
    servers = {one["name"]: one for one in overview["servers"]}
    nodes = [one | servers.get(one["name"], {}) for one in overview["nodes"]]
    nodes.sort(key=lambda one: (one["status"] == "passing", one["name"] not in servers))
    problems = [(one["status"], _sentence(one)) for one in overview["problems"]]
    tables = [
        table(("STATUS", "PROBLEM"), problems or [("passing", "none")]),
        table(
            ("NODE", "ADDRESS", "HEALTH", "ROLE", "TERM", "LAG"),
            _cells(nodes, "name", "address", "health", "role", "term", "lag"),
        ),
        table(
            ("SERVICE", "PASSING", "WARNING", "CRITICAL", "TAGS"),
            _cells(overview["services"], "name", "passing", "warning", "critical", "tags"),
        ),
        table(("TIME", "ORIGIN", "EVENT"), (_event(one, "%T") for one in overview["events"])),
    ]
    height = min(rows_max, max(map(len, tables)))
    while height > 3 and sum(min(len(one), height) + 1 for one in tables) >= rows_max:
        height -= 1
    leader = f"leader {overview['leader']}" if overview["leader"] else "NO LEADER"
    raft = "no servers" if overview["serverless"] else f"{leader}, term {overview['term']}"
    now = _local(overview["time_ms"], "%T")
    lines = [f"{overview['datacenter']} at {now}: {raft}"]
    for one in tables:
        cut = [*one[: height - 1], f"... and {len(one) - height + 1} more"]
        lines += ["", *(one if len(one) <= height else cut)]
    return lines


def _event(event: dict[str, Any], pattern: str) -> Sequence[str]:
    return _local(event["time_ms"], pattern), event["origin"], _sentence(event)


def _local(time_ms: int, pattern: str) -> str:
    return time.strftime(pattern, time.localtime(time_ms / 1000))


def _sentence(one: dict[str, Any]) -> str:
    return _cell(f"{one['text']}: {one['cause']}" if one["cause"] else one["text"])


def _cells(rows: Iterable[dict[str, Any]], *names: str) -> list[list[str]]:
    return [[_cell(row.get(name)) for name in names] for row in rows]


def _cell(value: object) -> str:
    """Return a value as text, without characters that could control the terminal."""
    if isinstance(value, list | tuple):
        value = ",".join(value)
    return "-" if value in (None, "") else CONTROL.sub("?", str(value))
