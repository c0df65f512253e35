"""Keys and values: `/v1/kv/<key>`."""

from __future__ import annotations

from typing import Any, Final

from catalog import Command
from catalog.extend import Refusal
from catalog.features.kv.commands import (
    LOCK_DELAYED,
    LOCKED,
    NOT_HOLDER,
    UNKNOWN_KEY,
    Acquire,
    DeleteKey,
    PutKey,
    Release,
)
from catalog.features.kv.queries import Get, IsDelayed, Items, Keys
from catalog.registry.keys.values import VALUE_BYTES_MAX
from catalog.features.sessions.table import UNKNOWN_SESSION
from catalog.store.command import Refused
from catalog_agent.http.bodies import read_bytes
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import read, write
from catalog_agent.http.responses import Response, json_list
from catalog_agent.http.to_json import key_value

RAW_HEADERS: Final = {
    b"content-type": b"text/plain",
    b"x-content-type-options": b"nosniff",
    b"content-security-policy": b"sandbox",
}
"""Headers of a raw value, which keep browsers from running it."""
CONDITIONS: Final = ("cas", "acquire", "release")
NO: Final = {
    Refusal.CONFLICT,
    LOCKED,
    LOCK_DELAYED,
    NOT_HOLDER,
    UNKNOWN_KEY,
}
"""Refusals that are reported as `false`, and not as an error."""


async def get(call: HttpRequest) -> Response:
    """Return a key, or the keys under a prefix with or without their values."""
    key = call.parts["key"]
    if call.has("keys"):
        separator = call.text("separator") or call.text("seperator")
        names, headers = await read(call, Keys(key, separator=separator))
        if not names and key:
            return Response(status=404, headers=headers)
        return call.json(list(names), headers=headers)
    if call.has("recurse"):
        items, headers = await read(call, Items(key))
        if not items:
            return Response(status=404, headers=headers)
        encoded = (call.site.encodings.of(key_value, item) for item in items)
        return await json_list(encoded, headers=headers, pretty=call.options.pretty)
    item, headers = await read(call, Get(call.part("key", missing="Missing key name")))
    if item is None:
        return Response(status=404, headers=headers)
    if call.has("raw"):
        return Response(item.value, headers=headers | RAW_HEADERS)
    return call.json(b"[%b]" % call.site.encodings.of(key_value, item), headers=headers)


async def put(call: HttpRequest) -> Response:
    """Write a key; return whether the condition, if any, was met."""
    key = call.part("key", missing="Missing key name")
    given = [name for name in CONDITIONS if name in call.params]
    if len(given) > 1:
        raise HttpError(400, f"Conflicting flags: {' and '.join(given)}; use one of them")
    flags = call.number("flags") or 0
    value = await read_bytes(call, limit=VALUE_BYTES_MAX)
    command: Command[Any]
    match given:
        case ["acquire"]:
            command = Acquire(key, value, _session(call, "acquire"), flags=flags)
        case ["release"]:
            command = Release(key, value, _session(call, "release"), flags=flags)
        case _:
            command = PutKey(key, value, flags=flags, cas=call.number("cas"))
    try:
        return call.json(await write(call, command, no=NO))
    except Refused as refused:
        if refused.applied.refusal == UNKNOWN_SESSION:  # clients look for Consul's words
            if given == ["acquire"] and (await call.ask(IsDelayed(key))).value:
                return call.json(False)  # Consul looks at the lock delay first
            raise HttpError(500, f'invalid session "{call.text(given[0])}"') from None
        raise


async def delete(call: HttpRequest) -> Response:
    """Delete a key, or all under a prefix."""
    recurse = call.has("recurse")
    if recurse and call.has("cas"):
        raise HttpError(400, "Conflicting flags: recurse and cas; use one of them")
    key = call.parts["key"]
    if not key and not recurse:
        raise HttpError(400, "Missing key name")
    command = DeleteKey(key, cas=call.number("cas"), recurse=recurse)
    return call.json(await write(call, command, no=NO))


def _session(call: HttpRequest, name: str) -> str:
    session = call.text(name)
    if not session:
        raise HttpError(400, f"Missing session: {name}=<id>")
    return session
