"""Services and checks of the agent: `/v1/agent/service...`, `/v1/agent/check...`."""

from __future__ import annotations

import hashlib
import json
from typing import Final

import trio
from attrs import evolve

from catalog import NotRegistered, Service, Status
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.lowlevel import LocalCheck, Registrar
from catalog.parts import ScriptCheck
from catalog_agent.http.bodies import read_fields
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.from_json import check_of, service_of
from catalog_agent.http.options import parse_bool
from catalog_agent.http.registry import filter_of
from catalog_agent.http.responses import TEXT, Response
from catalog_agent.http.to_json import CHECK_FIELDS, SERVICE_FIELDS, Json, check, service

MISSING_SERVICE: Final = "Missing service ID"
MISSING_CHECK: Final = "Missing check ID"
HEALTH_STATUS: Final = {"passing": 200, "warning": 429, "critical": 503, "maintenance": 503}
"""The status of the response for each state of health, from the best to the worst."""
UPDATES: Final = {status.value: status for status in Status}


# Services.


async def services(call: HttpRequest) -> Response:
    """Return the agent's services by ID."""
    passes = filter_of(call, SERVICE_FIELDS)
    found = [_service_json(call, local) for local in await call.catalog.call(Registrar.services)]
    return call.json({entry["ID"]: entry for entry in filter(passes, found)})


def _service_json(call: HttpRequest, local: Service) -> Json:
    return service(local, agent=True) | {"Datacenter": call.site.datacenter}


async def one_service(call: HttpRequest) -> Response:
    """Return one of the agent's services, as soon as its hash differs from `?hash`."""
    ends = trio.current_time() + call.options.wait
    found = await _service(call)
    body, digest = _json_and_hash(call, found)
    while digest == call.text("hash") and (left := ends - trio.current_time()) > 0:
        wait = max(left, INTERVAL_SECONDS_MIN)
        found = await _service(call, unlike=found, wait=wait)
        body, digest = _json_and_hash(call, found)
    return call.json(
        body | {"ContentHash": digest}, headers={b"x-consul-contenthash": digest.encode()}
    )


def _json_and_hash(call: HttpRequest, local: Service) -> tuple[Json, str]:
    """Return a service as JSON, and a hash of that."""
    body = _service_json(call, local)
    data = json.dumps(body, sort_keys=True, ensure_ascii=True).encode()
    return body, hashlib.blake2b(data, digest_size=8).hexdigest()


async def _service(
    call: HttpRequest, *, unlike: Service | None = None, wait: float = INTERVAL_SECONDS_MIN
) -> Service:
    service_id = call.part("service", missing=MISSING_SERVICE)
    found = await call.catalog.call(Registrar.service, service_id, unlike, wait)
    if found is None:
        raise HttpError(404, f"unknown service ID: {service_id}")
    return found


async def register_service(call: HttpRequest) -> Response:
    """Register a service with its checks."""
    new = service_of(await read_fields(call))
    _refuse_scripts(*new.checks)
    replace = call.flag("replace-existing-checks")
    if not replace:
        new = _with_checks_of(await call.catalog.call(Registrar.service, new.id), new)
    await call.catalog.call(Registrar.register, new)
    if replace:
        for local in await call.catalog.call(Registrar.checks):
            ours = local.service is not None and local.service.id == new.id
            if ours and local.state.id not in new.named_checks():
                await call.catalog.call(Registrar.deregister_check, local.state.id)
    return Response()


def _refuse_scripts(*checks: object) -> None:
    """The agent cannot refuse them itself, because these handlers run in its own process."""
    if ScriptCheck in map(type, checks):
        text = "Scripts are disabled for remote calls: define the check in the agent's own file"
        raise HttpError(403, text)


def _with_checks_of(old: Service | None, new: Service) -> Service:
    """Return a service that keeps its other checks: clients omit them when they change tags."""
    if old is None or old.named_checks().keys() <= new.named_checks().keys():
        return new
    checks = {**old.named_checks(), **new.named_checks()}
    return evolve(
        new, checks=[evolve(definition, id=check_id) for check_id, definition in checks.items()]
    )


async def deregister_service(call: HttpRequest) -> Response:
    """Remove a service with its checks."""
    await call.catalog.call(Registrar.deregister, call.name("service", missing=MISSING_SERVICE))
    return Response()


async def maintain_service(call: HttpRequest) -> Response:
    """Enable or disable the maintenance mode of a service."""
    return await _set_maintenance(call, call.name("service", missing=MISSING_SERVICE))


async def maintain_node(call: HttpRequest) -> Response:
    """Enable or disable the maintenance mode of the node."""
    return await _set_maintenance(call, "")


async def _set_maintenance(call: HttpRequest, service_id: str) -> Response:
    enable = call.text("enable")
    if not enable:
        raise HttpError(400, "Missing value for enable")
    wanted = parse_bool(enable, what="enable")
    reason = call.text("reason")
    await call.catalog.maintain(service_id, enable=wanted, reason=reason)
    return Response()


# Checks.


async def checks(call: HttpRequest) -> Response:
    """Return the agent's checks by ID, except `serfHealth`."""
    passes = filter_of(call, CHECK_FIELDS)
    found = [_check_json(call, local) for local in await call.catalog.call(Registrar.checks)]
    return call.json({entry["CheckID"]: entry for entry in filter(passes, found)})


def _check_json(call: HttpRequest, local: LocalCheck) -> Json:
    return check(local.state, call.site.name, local.service, local.definition)


async def register_check(call: HttpRequest) -> Response:
    """Register a check of the node, or of one of the agent's services."""
    fields = await read_fields(call)
    name = fields.text("Name")
    if not name:
        raise HttpError(400, "Missing check name")
    new = check_of(fields)
    _refuse_scripts(new)
    if not new.id:
        new = evolve(new, id=name)
    await call.catalog.call(Registrar.register_check, new, checked_name(fields.text("ServiceID")))
    return Response()


async def deregister_check(call: HttpRequest) -> Response:
    """Remove a check."""
    await call.catalog.call(Registrar.deregister_check, call.name("check", missing=MISSING_CHECK))
    return Response()


async def pass_(call: HttpRequest) -> Response:
    """Set a TTL check to passing."""
    return await _update_ttl_check(call, Status.PASSING, call.text("note"))


async def warn(call: HttpRequest) -> Response:
    """Set a TTL check to warning."""
    return await _update_ttl_check(call, Status.WARNING, call.text("note"))


async def fail(call: HttpRequest) -> Response:
    """Set a TTL check to critical."""
    return await _update_ttl_check(call, Status.CRITICAL, call.text("note"))


async def update(call: HttpRequest) -> Response:
    """Set a TTL check to the status in the body."""
    fields = await read_fields(call)
    status = UPDATES.get(fields.text("Status"))
    if status is None:
        raise HttpError(400, f"Invalid check status: {fields.text('Status')!r}")
    return await _update_ttl_check(call, status, fields.text("Output"))


async def _update_ttl_check(call: HttpRequest, status: Status, note: str) -> Response:
    check_id = call.name("check", missing=MISSING_CHECK)
    try:
        await call.catalog.call(Registrar.report, check_id, status, note)
    except NotRegistered:
        if any(local.state.id == check_id for local in await call.catalog.call(Registrar.checks)):
            raise HttpError(500, f"CheckID {check_id!r} does not have associated TTL") from None
        raise
    return Response()


# Health of services, for load balancers that only look at the status of the response.


async def health_by_id(call: HttpRequest) -> Response:
    """Return the health of one service, and reflect it in the HTTP status."""
    service_id = call.part("service", missing=MISSING_SERVICE)
    found = await call.catalog.call(Registrar.service, service_id)
    health = await call.catalog.call(Registrar.health, found.name) if found else {}
    if found is None or found.id not in health:
        unknown = {"AggregatedStatus": Status.CRITICAL.value, "Service": None, "Checks": None}
        return _text_or_json(call, 404, f"ServiceId {service_id} not found", unknown)
    status = health[found.id]
    return _text_or_json(
        call, HEALTH_STATUS[status], status, await _health_entry(call, found, status)
    )


async def health_by_name(call: HttpRequest) -> Response:
    """Return the health of all services of one name; the worst decides the status."""
    name = call.part("service", missing="Missing service name")
    health = await call.catalog.call(Registrar.health, name)
    found = [local for local in await call.catalog.call(Registrar.services) if local.id in health]
    if not found:
        return _text_or_json(call, 404, f"ServiceName {name} Not Found", [])
    entries = [await _health_entry(call, local, health[local.id]) for local in found]
    status = max(health.values(), key=list(HEALTH_STATUS).index)
    return _text_or_json(call, HEALTH_STATUS[status], status, entries)


def _text_or_json(call: HttpRequest, status: int, text: str, body: object) -> Response:
    accepted = call.header(b"accept")
    if call.text("format") == "text" or accepted.startswith(b"text/plain"):
        return Response(text.encode(), status, media_type=TEXT)
    return call.json(body, status=status)


async def _health_entry(call: HttpRequest, of: Service, status: str) -> Json:
    """Return a service with its status, and those of its checks that the caller may read."""
    found = [
        local
        for local in await call.catalog.call(Registrar.checks)
        if local.service is None or local.service.id == of.id
    ]
    return {
        "AggregatedStatus": status,
        "Service": _service_json(call, of),
        "Checks": [_check_json(call, local) for local in found],
    }
