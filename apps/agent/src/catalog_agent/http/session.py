"""Sessions: `/v1/session/...`."""

from __future__ import annotations

import uuid
from typing import Any, Final

import trio

from catalog.limits import LOCK_DELAY_SECONDS_MAX
from catalog.operator import AgentStatus
from catalog.parts import UNKNOWN_NODE, Behaviour, SessionRecord, Sessions
from catalog_agent.http import field_names, to_json
from catalog_agent.http.bodies import Fields, read_fields
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import filter_of, options_of, read, respond_list, succeeds
from catalog_agent.http.responses import Response

SECONDS_BELOW: Final = 1000
"""A `LockDelay` below this number is in seconds, otherwise in nanoseconds."""
TTL_SECONDS_MIN: Final = 10.0
TTL_SECONDS_MAX: Final = 86400.0
"""Consul's limits."""
NODE_WAIT_SECONDS: Final = 5.0
"""The time to wait until the leader has registered this agent's node."""
RETRY_SECONDS: Final = 0.1
MISSING: Final = "Missing session"


async def create(call: HttpRequest) -> Response:
    """Create a session; every field has a default."""
    fields = await read_fields(call)
    node = fields.text("Node") or (
        call.site.name if call.is_here else (await call.catalog.call(AgentStatus.info)).name
    )
    new = SessionRecord(str(uuid.uuid4()), node, **_settings(fields))
    # Clients begin as soon as there is a leader, which may not have registered this agent yet.
    give_up = trio.current_time() + (0.0 if "Node" in fields else NODE_WAIT_SECONDS)
    while True:
        tolerated = (UNKNOWN_NODE,) if trio.current_time() < give_up else ()
        if await succeeds(call.catalog.do(Sessions.create, new), no=tolerated):
            return call.json({"ID": new.id})
        await trio.sleep(RETRY_SECONDS)


def _settings(fields: Fields) -> dict[str, Any]:
    fields.only(field_names.SESSION)
    ttl = fields.duration("TTL") or None
    if ttl is not None and not TTL_SECONDS_MIN <= ttl <= TTL_SECONDS_MAX:
        # Clients recognise this error by Consul's status and words.
        raise HttpError(500, f"Invalid Session TTL '{ttl:g}s', must be between [10s=24h0m0s]")
    settings: dict[str, Any] = {"name": fields.text("Name"), "ttl": ttl}
    behaviour = fields.text("Behavior")
    if behaviour:
        settings["behaviour"] = Behaviour(behaviour)
    delay = fields.duration("LockDelay")
    if delay is not None:
        delay = delay if delay * 1e9 >= SECONDS_BELOW else delay * 1e9
        settings["lock_delay"] = min(delay, LOCK_DELAY_SECONDS_MAX)
    if "Checks" in fields or "NodeChecks" in fields:
        both = fields.texts("NodeChecks") + fields.texts("Checks")
        settings["node_checks"] = tuple(dict.fromkeys(both))
    if "ServiceChecks" in fields:
        settings["service_checks"] = tuple(
            check.text("ID") for check in fields.objects("ServiceChecks")
        )
    return settings


async def destroy(call: HttpRequest) -> Response:
    """Destroy a session; it is not an error if it does not exist."""
    await call.catalog.destroy_session(call.name("session", missing=MISSING))
    return call.json(True)


async def renew(call: HttpRequest) -> Response:
    """Renew a session for another TTL."""
    name = call.name("session", missing=MISSING)
    session = await call.catalog.do(Sessions.renew, name)
    if session is None:
        raise HttpError(404, f"Session id '{name}' not found")
    return call.json([to_json.session(session)])


async def info(call: HttpRequest) -> Response:
    """Return a list with the session, or an empty list."""
    session, headers = await read(call, Sessions.get, call.name("session", missing=MISSING))
    return call.json([] if session is None else [to_json.session(session)], headers=headers)


async def of_node(call: HttpRequest) -> Response:
    """Return the sessions of a node."""
    return await _list(call, call.name("node", missing="Missing node name"))


async def listing(call: HttpRequest) -> Response:
    """Return all sessions."""
    return await _list(call, "")


async def _list(call: HttpRequest, node: str) -> Response:
    passes = filter_of(call, to_json.SESSION_FIELDS)
    reply = await call.catalog.query(options_of(call), Sessions.all, node)
    return await respond_list(call, reply, lambda found: map(to_json.session, found), passes)
