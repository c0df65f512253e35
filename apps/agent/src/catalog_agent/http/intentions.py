"""Intentions, `/v1/connect/intentions`: a list that says which service may call which.

There is no service mesh that enforces them: a service or proxy asks `check`. Each intention is the
key `intentions/DESTINATION/SOURCE`, so the rules for keys protect it.
"""

from __future__ import annotations

import json
from typing import Final
from urllib.parse import quote, unquote
from uuid import NAMESPACE_URL, uuid5

from catalog.extend import Refusal

from catalog.features.kv.commands import DeleteKey, PutKey
from catalog.features.kv.queries import Get, Items
from catalog.features.kv.values import KeyValue
from catalog_agent.http.bodies import Fields, read_fields
from catalog_agent.http.endpoint import Call
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import read, respond_list, write
from catalog_agent.http.responses import Headers, Response
from catalog_agent.http.to_json import Json

PREFIX: Final = "intentions/"
ANY: Final = "*"
PRECEDENCE: Final = {(False, False): 9, (False, True): 8, (True, False): 6, (True, True): 5}
"""Consul's numbers, by whether the destination and the source are `ANY`; the highest decides."""
FIELDS: Final = dict.fromkeys(("SourceName", "DestinationName", "Action", "Description"), str)


async def put(call: Call) -> Response:
    """Create or replace an intention."""
    value = json.dumps(_content(await read_fields(call))).encode()
    return call.json(await write(call, PutKey(_key(*_pair(call)), value)))


async def get(call: Call) -> Response:
    """Return the intention with exactly this source and destination."""
    found, headers = await read(call, Get(_key(*_pair(call))))
    if found is None:
        raise HttpError(404, "Intention not found")
    return call.json(_json(found), headers=headers)


async def delete(call: Call) -> Response:
    """Delete an intention."""
    return call.json(await write(call, DeleteKey(_key(*_pair(call)))))


async def create(call: Call) -> Response:
    """Create an intention by the older call, which names it by an ID."""
    key, value = _entry(await read_fields(call))
    if not await write(call, PutKey(key, value, cas=0), no=[Refusal.CONFLICT]):
        raise HttpError(500, f"duplicate intention found: its ID is {_id(key)}")
    return call.json({"ID": _id(key)})


async def get_by_id(call: Call) -> Response:
    """Return an intention."""
    found, headers = await _find(call)
    return call.json(_json(found), headers=headers)


async def put_by_id(call: Call) -> Response:
    """Change an intention, except for its source and destination."""
    key, value = _entry(await read_fields(call))
    if (await _find(call))[0].key != key:
        raise HttpError(400, "the source and destination cannot change: create another intention")
    await write(call, PutKey(key, value))
    return call.json({"ID": _id(key)})


async def delete_by_id(call: Call) -> Response:
    """Delete an intention."""
    found, _ = await _find(call)
    return call.json(await write(call, DeleteKey(found.key)))


async def _find(call: Call) -> tuple[KeyValue, Headers]:
    entries, headers = await read(call, Items(PREFIX))
    for entry in entries:
        if _id(entry.key) == call.parts["id"]:
            return entry, headers
    raise HttpError(404, "Intention not found")


def _entry(fields: Fields) -> tuple[str, bytes]:
    """Return the key and value for the body of an older call."""
    source, destination = fields.text("SourceName"), fields.text("DestinationName")
    if not (source and destination):
        raise HttpError(400, "SourceName and DestinationName are required")
    return _key(destination, source), json.dumps(_content(fields)).encode()


def _id(key: str) -> str:
    return str(uuid5(NAMESPACE_URL, key))


async def listing(call: Call) -> Response:
    """Return all intentions, the most specific first."""
    return await respond_list(call, Items(PREFIX), _sorted, FIELDS)


async def match(call: Call) -> Response:
    """Return the intentions that apply to each `name`, as a source or as a destination."""
    if call.text("by") not in ("source", "destination"):
        raise HttpError(400, "by must be source or destination")
    found, headers = await read(call, Items(PREFIX))
    field, every = f"{call.text('by').title()}Name", _sorted(found)
    body = {name: [x for x in every if x[field] in (name, ANY)] for name in call.texts("name")}
    return call.json(body, headers=headers)


async def check(call: Call) -> Response:
    """Return whether the source may call the destination; without an intention, the default."""
    destination, source = _pair(call)
    for pair in ((destination, source), (destination, ANY), (ANY, source), (ANY, ANY)):
        # `Get` fails without permission. A list would silently omit an intention that denies.
        if found := (await call.ask(Get(_key(*pair)))).value:
            return call.json({"Allowed": _json(found)["Action"] == "allow"})
    return call.json({"Allowed": call.site.default_policy == "allow"})


def _pair(call: Call) -> tuple[str, str]:
    if not (call.text("source") and call.text("destination")):
        raise HttpError(400, "the parameters source and destination are required")
    return call.text("destination"), call.text("source")


def _key(destination: str, source: str) -> str:
    return f"{PREFIX}{quote(destination, safe=ANY)}/{quote(source, safe=ANY)}"


def _content(fields: Fields) -> Json:
    action = fields.text("Action")
    if action not in ("allow", "deny") or fields.objects("Permissions"):
        raise HttpError(400, "Action must be allow or deny; Permissions are not supported")
    return {
        "Action": action,
        "Description": fields.text("Description"),
        "Meta": fields.pairs("Meta"),
    }


def _json(entry: KeyValue) -> Json:
    destination, _, source = map(unquote, entry.key.removeprefix(PREFIX).partition("/"))
    try:
        content = _content(Fields.of(json.loads(entry.value), entry.key))
    except (ValueError, RecursionError, HttpError):
        content = {"Action": "deny", "Description": f"the key {entry.key} is invalid", "Meta": {}}
    return {
        "ID": _id(entry.key),
        "SourceNS": "default",
        "SourceName": source,
        "DestinationNS": "default",
        "DestinationName": destination,
        "SourceType": "consul",
        **content,
        "Precedence": PRECEDENCE[destination == ANY, source == ANY],
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }


def _sorted(entries: tuple[KeyValue, ...]) -> list[Json]:
    return sorted(map(_json, entries), key=lambda one: -one["Precedence"])
