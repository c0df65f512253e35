"""Endpoints that Consul does not have: overview, history, locks, and a search for instances."""

from __future__ import annotations

from typing import Final

import trio

from catalog.registry.services.checks import SEVERITY
from catalog.features.services.queries import Lookup, Nodes
from catalog.registry.services.values import Instance
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog_agent.features.history.requests import History, InstancesAt, LockHolders, Overview
from catalog_agent.features.history.values import HistoryKind
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.registry import filter_of, read
from catalog_agent.http.responses import OBJECTS_PER_STEP, Response, json_list
from catalog_agent.http.to_json import HEALTH_ENTRY_FIELDS, health_entry
from catalog_agent.monitoring import load_overview, parse_time, to_json

LIMIT_DEFAULT: Final = 100


async def overview(call: HttpRequest) -> Response:
    """Return a summary of the data centre; `?hash=` waits until it differs from that version."""
    request = Overview(call.text("hash"), max(call.options.wait, INTERVAL_SECONDS_MIN))
    found = await load_overview(call.catalog, request)
    found |= {"agent": call.site.name, "dns_domain": call.site.dns_domain}
    return call.json(found, headers={b"x-consul-contenthash": found["version"].encode()})


async def history(call: HttpRequest) -> Response:
    """Return the latest events, the newest first; the parameters are the fields of `History`."""
    request = History(
        kind=HistoryKind(call.text("kind")) if call.text("kind") else None,
        service=call.text("service"),
        node=call.text("node"),
        search=call.text("search"),
        limit=call.number("limit") or LIMIT_DEFAULT,
    )
    events, headers = await read(call, request)
    return await json_list(map(to_json, events), headers=headers, pretty=call.options.pretty)


async def instances_at(call: HttpRequest) -> Response:
    """Return the instances of `?service=`, or of all services, at the time `?at=`."""
    found, headers = await read(
        call, InstancesAt(parse_time(call.text("at")), call.text("service"))
    )
    return await json_list(map(to_json, found), headers=headers, pretty=call.options.pretty)


async def locks(call: HttpRequest) -> Response:
    """Return the held locks with their sessions and times."""
    return await json_list(map(to_json, await call.ask(LockHolders())), pretty=call.options.pretty)


async def instances(call: HttpRequest) -> Response:
    """Return up to `?limit=` instances as `health/service` does, the failing ones first.

    `?service=`, `?search=` and `?filter=` select them; `X-Total-Count` says how many match.
    """
    passes, search = filter_of(call, HEALTH_ENTRY_FIELDS), call.text("search").lower()
    limit = call.number("limit") or LIMIT_DEFAULT
    if name := call.text("service"):
        view, headers = await read(call, Lookup(name, healthy=False))
        candidates = view.instances
    else:
        nodes, headers = await read(call, Nodes())
        candidates = tuple(one for node in nodes for one in node.instances)
    found = []
    for number, one in enumerate(candidates):
        if (not search or search in _text(one)) and (passes is None or passes(health_entry(one))):
            found.append(one)
        if number % OBJECTS_PER_STEP == 0:
            await trio.lowlevel.checkpoint()
    found.sort(key=lambda one: (-SEVERITY[one.status], one.service.name, one.service.id))
    headers[b"x-total-count"] = b"%d" % len(found)
    shown = map(health_entry, found[:limit])
    return await json_list(shown, headers=headers, pretty=call.options.pretty)


def _text(one: Instance) -> str:
    service = one.service
    words = service.name, service.id, one.node.name, f"{one.address}:{service.port}", *service.tags
    return " ".join(words).lower()
