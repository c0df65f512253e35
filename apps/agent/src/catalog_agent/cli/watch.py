"""`catalog watch`: the current state, then each change as it happens."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any, Literal, TypeAlias, TypeVar

import trio
from attrs import frozen

import catalog
from catalog import View
from catalog.lowlevel import Lookups
from catalog.parts import KeyChange
from catalog_agent.cli import plain
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import Table, print_json, print_text
from catalog_agent.cli.parameters import Count
from catalog_agent.cli.queries import (
    INSTANCE_HEADER,
    instance_row,
    node_status,
    output_line,
    reason,
)
from catalog_agent.exit_status import USAGE, Failure
from catalog_agent.features.events import UserEvents

T = TypeVar("T")
Watched: TypeAlias = Literal["service", "services", "nodes", "checks", "key", "prefix", "event"]
UNNAMED = ("services", "nodes", "checks")
"""The watch types that take no name."""
RETRY_SECONDS = 1.0
"""The pause of a watch between two attempts while nobody answers."""


@frozen
class Update:
    """One item of output, as a JSON object and as lines of text."""

    value: dict[str, Any]
    lines: tuple[str, ...]
    header: tuple[str, ...] = ()
    rows: tuple[tuple[object, ...], ...] = ()
    first: bool = False
    """True for the initial state, false for a change."""


async def watch(
    name: str = "",
    /,
    *,
    type: Watched = "service",
    changes: Count | None = None,
    exec: str = "",
    via: Anywhere = ANYWHERE,
) -> None:
    """Show a service, keys, nodes, checks or events, and then each change.

    With --json it prints one object per line: first the current state, then the changes.

    Args:
        type: What to watch: a service's instances, the list of services, all nodes, all checks, one
            key, the keys that begin with NAME, or events (optionally by name).
        changes: Exit after this many changes. Default: never.
        exec: Instead of printing, run this shell command for the initial state and each change,
            with the JSON object on its standard input.

    """
    if type in UNNAMED and name:
        raise Failure(f"--type {type} takes no name", USAGE)
    if type in ("service", "key") and not name:
        raise Failure(f"which {type}? give its name", USAGE)
    async with (
        via.connect(filtered=True) as client,
        aclosing(_updates(client, type, name)) as updates,
    ):
        count = 0
        async for update in updates:
            if exec:
                await _run_handler(update.value, exec)
            elif via.json:
                print_json(update.value, compact=True)
            else:
                print_text(
                    *update.lines, *([Table(update.header, update.rows)] if update.rows else [])
                )
            count += not update.first
            if count == changes:
                return


def _updates(client: catalog.Catalog, kind: Watched, name: str) -> AsyncGenerator[Update, None]:
    match kind:
        case "service":
            return watch_service(client, name)
        case "key" | "prefix":
            return watch_keys(client, name, alone=kind == "key")
        case "event":
            return watch_events(client, name)
        case _:
            return watch_all(client, kind)


async def watch_service(client: catalog.Catalog, name: str) -> AsyncGenerator[Update, None]:
    """Yield the instances, then each one that is added, changed or removed."""
    async with client.subscribe(name) as subscription:
        async for update in subscription:
            if isinstance(update, View):
                value = {"kind": "view", "index": update.index}
                value["instances"] = [plain.instance(instance) for instance in update.instances]
                rows = tuple(
                    (*instance_row(instance), reason(instance)) for instance in update.instances
                )
                empty = () if rows else (f"no instance of {name} yet",)
                yield Update(value, empty, (*INSTANCE_HEADER, "reason"), rows, first=True)
                continue
            service, node, address, status, *_ = instance_row(update.instance)
            line = f"{update.kind.value:<7}  {service} on {node} at {address}: {status}"
            if why := reason(update.instance):
                line += f": {why}"
            yield Update(plain.change(update), (_with_timestamp(line),))


async def watch_keys(
    client: catalog.Catalog, prefix: str, *, alone: bool
) -> AsyncGenerator[Update, None]:
    """Yield the keys, then each change; `alone` selects one key instead of a prefix."""
    async with client.subscribe_keys(prefix) as subscription:
        async for update in subscription:
            if isinstance(update, KeyChange):
                if update.key == prefix or not alone:
                    value = plain.key_change(update)
                    yield Update(value, (_with_timestamp(f"{value['kind']:<7}  {update.key}"),))
                continue
            items = [entry for entry in update if entry.key == prefix or not alone]
            value = {"kind": "view", "keys": [plain.key_value(entry) for entry in items]}
            rows = tuple((entry.key, len(entry.value), entry.modify_index) for entry in items)
            empty = () if rows else (f"no key {prefix} yet",)
            yield Update(value, empty, ("key", "bytes", "index"), rows, first=True)


async def watch_events(client: catalog.Catalog, name: str) -> AsyncGenerator[Update, None]:
    """Yield each event from now on."""
    known = await client.call(UserEvents.list, name)
    seen = {event.id for event in known.events}
    while True:
        known = await _next_change(partial(client.call, UserEvents.list, name), known.index)
        for event in known.events:
            if event.id not in seen:
                text = f"{event.name}  {event.payload.decode(errors='replace')}"
                yield Update(plain.event(event), (_with_timestamp(text),))
        seen = {event.id for event in known.events}


async def watch_all(client: catalog.Catalog, kind: str) -> AsyncGenerator[Update, None]:
    """Yield all services, nodes or checks, and again whenever one of them changes."""
    reads: dict[str, Callable[..., Awaitable[catalog.Reply[Any]]]] = {
        "services": Lookups.services,
        "nodes": Lookups.nodes,
        "checks": Lookups.checks,
    }

    async def read(after: int | None) -> catalog.Reply[Any]:
        return await client.call(reads[kind], options=catalog.ReadOptions(after=after))

    reply = await read(None)
    shown = None
    first = True
    while True:
        if first or reply.value != shown:
            lines = () if first else (_with_timestamp(f"{kind} have changed"),)
            value = {"kind": kind, "index": reply.index, kind: _to_json(kind, reply.value)}
            yield Update(value, lines, *_table(kind, reply.value), first=first)
        shown = reply.value
        first = False
        reply = await _next_change(read, reply.index)


async def _next_change(read: Callable[[int | None], Awaitable[T]], after: int | None) -> T:
    """Ask for the next change; while the agent or the servers are away, wait for their return."""
    while True:
        try:
            return await read(after)
        except catalog.Unavailable:
            after = None  # after a restart, the index may begin anew
            await trio.sleep(RETRY_SECONDS)


def _to_json(kind: str, value: Any) -> Any:
    if kind == "services":
        return {name: list(tags) for name, tags in value.items()}
    return [plain.node(row) if kind == "nodes" else plain.node_check(row) for row in value]


def _table(kind: str, value: Any) -> tuple[tuple[str, ...], tuple[tuple[object, ...], ...]]:
    if kind == "services":
        header: tuple[str, ...] = ("service", "tags")
        return header, tuple((name, " ".join(tags)) for name, tags in sorted(value.items()))
    if kind == "nodes":
        header = ("node", "address", "health", "instances")
        return header, tuple(
            (view.node.name, view.node.address, node_status(view), len(view.instances))
            for view in value
        )
    header = ("node", "service", "check", "status", "output")
    return header, tuple(
        (
            check.node.name,
            check.service.id if check.service else "-",
            check.state.id,
            check.state.status.value,
            output_line(check.state),
        )
        for check in value
    )


async def _run_handler(value: dict[str, Any], line: str) -> None:
    """Run a shell command with a value on its standard input, and wait until it exits."""
    data = json.dumps(value, ensure_ascii=False).encode() + b"\n"
    done = await trio.run_process(line, shell=True, stdin=data, check=False)  # noqa: S604
    if done.returncode:
        raise Failure(f"the command of --exec ended with status {done.returncode}")


def _with_timestamp(line: str) -> str:
    return f"{time.strftime('%H:%M:%S')}  {line}"
