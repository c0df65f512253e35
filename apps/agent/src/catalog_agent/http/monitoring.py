"""Endpoints that Consul does not have: overview, history, locks, and a search for instances."""

from __future__ import annotations

from typing import Final

import trio

from catalog import Instance
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.lowlevel import SEVERITY
from catalog_agent.features.history import History, HistoryKind
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.registry import (
    filter_of,
    headers_of,
    read,
    read_instances,
    read_nodes,
)
from catalog_agent.http.responses import OBJECTS_PER_STEP, Response, json_list
from catalog_agent.http.to_json import HEALTH_ENTRY_FIELDS, health_entry
from catalog_agent.monitoring import load_overview, parse_time, to_json

LIMIT_DEFAULT: Final = 100


async def overview(call: HttpRequest) -> Response:
    """Return a summary of the data centre; `?hash=` waits until it differs from that version."""
    wait = max(call.options.wait, INTERVAL_SECONDS_MIN)
    found = await load_overview(call.catalog, call.text("hash"), wait)
    found |= {"agent": call.site.name, "dns_domain": call.site.dns_domain}
    return call.json(found, headers={b"x-consul-contenthash": found["version"].encode()})


async def history(call: HttpRequest) -> Response:
    """Return the latest events, newest first; see `History.events` for the parameters."""
    events, headers = await read(
        call,
        History.events,
        kind=HistoryKind(call.text("kind")) if call.text("kind") else None,
        service=checked_name(call.text("service")),
        node=checked_name(call.text("node")),
        search=checked_name(call.text("search")),
        limit=call.number("limit") or LIMIT_DEFAULT,
    )
    return await json_list(map(to_json, events), headers=headers, pretty=call.options.pretty)


async def instances_at(call: HttpRequest) -> Response:
    """Return the instances of `?service=`, or of all services, at the time `?at=`."""
    found, headers = await read(
        call, History.instances_at, parse_time(call.text("at")), checked_name(call.text("service"))
    )
    return await json_list(map(to_json, found), headers=headers, pretty=call.options.pretty)


async def locks(call: HttpRequest) -> Response:
    """Return the held locks with their sessions and times."""
    held = await call.catalog.read(History.locks)
    return await json_list(map(to_json, held), pretty=call.options.pretty)


async def instances(call: HttpRequest) -> Response:
    """Return up to `?limit=` instances as `health/service` does, the failing ones first.

    `?service=`, `?search=` and `?filter=` select them; `X-Total-Count` says how many match.
    """
    passes = filter_of(call, HEALTH_ENTRY_FIELDS)
    search = call.text("search").lower()
    limit = call.number("limit") or LIMIT_DEFAULT
    if name := call.text("service"):
        view = await read_instances(call, checked_name(name))
        candidates = view.value.instances
        headers = headers_of(call, view)
    else:
        nodes = await read_nodes(call)
        candidates = tuple(instance for node in nodes.value for instance in node.instances)
        headers = headers_of(call, nodes)
    found = []
    for number, instance in enumerate(candidates):
        if (not search or search in _text(instance)) and (
            passes is None or passes(health_entry(instance))
        ):
            found.append(instance)
        if number % OBJECTS_PER_STEP == 0:
            await trio.lowlevel.checkpoint()
    found.sort(
        key=lambda instance: (
            -SEVERITY[instance.status],
            instance.service.name,
            instance.service.id,
        )
    )
    headers[b"x-total-count"] = b"%d" % len(found)
    shown = map(health_entry, found[:limit])
    return await json_list(shown, headers=headers, pretty=call.options.pretty)


def _text(instance: Instance) -> str:
    service = instance.service
    words = (
        service.name,
        service.id,
        instance.node.name,
        f"{instance.address}:{service.port}",
        *service.tags,
    )
    return " ".join(words).lower()
