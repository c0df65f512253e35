"""Keys and values: `/v1/kv/<key>`."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

from catalog import Refusal, Refused
from catalog.limits import VALUE_BYTES_MAX
from catalog.parts import (
    LOCK_DELAYED,
    LOCKED,
    NOT_HOLDER,
    UNKNOWN_KEY,
    UNKNOWN_SESSION,
    Keys,
    ReadKey,
)
from catalog_agent.http.bodies import read_bytes
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import headers_of, options_of, read, respond_list, succeeds
from catalog_agent.http.responses import Response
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
        names, headers = await read(call, Keys.names, key, separator)
        if not names and key:
            return Response(status=404, headers=headers)
        return call.json(list(names), headers=headers)
    if call.has("recurse"):
        reply = await call.catalog.query(options_of(call), Keys.items, key)
        if not reply.value:
            return Response(status=404, headers=headers_of(call, reply))
        return await respond_list(call, reply, iter, encode=key_value)
    ReadKey(call.part("key", missing="Missing key name"))  # it refuses an invalid key
    item, headers = await read(call, Keys.get, key)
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
    write: Awaitable[object]
    match given:
        case ["acquire"]:
            write = call.catalog.acquire(key, _session(call, "acquire"), value, flags=flags)
        case ["release"]:
            write = call.catalog.release(key, _session(call, "release"), value, flags=flags)
        case _:
            write = call.catalog.put(key, value, flags=flags, cas=call.number("cas"))
    try:
        return call.json(await succeeds(write, no=NO))
    except Refused as refused:
        if refused.code == UNKNOWN_SESSION:  # clients look for Consul's words
            if given == ["acquire"] and await call.catalog.read(Keys.is_delayed, key):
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
    write = call.catalog.delete(key, cas=call.number("cas"), recurse=recurse)
    return call.json(await succeeds(write, no=NO))


def _session(call: HttpRequest, name: str) -> str:
    session = call.text(name)
    if not session:
        raise HttpError(400, f"Missing session: {name}=<id>")
    return checked_name(session)
