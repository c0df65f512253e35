"""Responses as Consul's clients expect them: compact JSON, plain errors, headers with the index."""

from __future__ import annotations

import json
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, MutableMapping
from itertools import islice
from typing import Any, Final, TypeAlias

import msgspec
import trio
from attrs import Factory, define, field

from catalog.lowlevel import take_turn
from catalog_agent.http.errors import HttpError

Scope: TypeAlias = MutableMapping[str, Any]
Message: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
ASGIApp: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]
Headers: TypeAlias = dict[bytes, bytes]
"""The values by their names in lower case."""

JSON: Final = b"application/json"
TEXT: Final = b"text/plain; charset=utf-8"
WITHOUT_BODY: Final = (204, 304)
RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Size of a JSON response: a list of some 60,000 services. It is built in memory."""
OBJECTS_PER_STEP: Final = 64
"""Objects that are converted and encoded before other tasks of the agent get a turn."""


@define
class Response:
    """A response, and the ASGI app that sends it."""

    body: bytes = b""
    status: int = 200
    headers: Headers = Factory(dict)
    media_type: bytes = b""

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        """Send the response."""
        length = (
            [] if self.status in WITHOUT_BODY else [(b"content-length", b"%d" % len(self.body))]
        )
        await send(self._start(length))
        await send({"type": "http.response.body", "body": self.body})

    def _start(self, headers: list[tuple[bytes, bytes]]) -> Message:
        headers += self.headers.items()
        if self.media_type:
            headers.append((b"content-type", self.media_type))
        return {"type": "http.response.start", "status": self.status, "headers": headers}


@define
class Stream(Response):
    """A response whose body is sent part by part."""

    parts: AsyncIterable[bytes] = field(kw_only=True)

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        """Send the response."""
        await send(self._start([]))
        async for part in self.parts:
            await send({"type": "http.response.body", "body": part, "more_body": True})
        await send({"type": "http.response.body"})


def encode(value: Any) -> bytes:
    """Return a value as compact JSON; half a surrogate pair, which UTF-8 lacks, becomes `?`."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
        return text.encode(errors="replace")


def json_response(
    value: Any, *, headers: Headers | None = None, status: int = 200, pretty: bool = False
) -> Response:
    """Return a value as JSON, on request formatted for people; bytes are JSON already."""
    body = value if isinstance(value, bytes) else encode(value)
    if pretty:
        body = msgspec.json.format(body, indent=4) + b"\n"
    return Response(body, status, headers or {}, JSON)


async def in_steps(
    objects: Iterable[Any], passes: Callable[[Any], bool] | None, take: Callable[[list[Any]], None]
) -> None:
    """Pass the objects that match a filter to `take`, yielding to other tasks in between."""
    rest = iter(objects)
    while step := list(islice(rest, OBJECTS_PER_STEP)):
        if passed := step if passes is None else list(filter(passes, step)):
            take(passed)
        if len(step) == OBJECTS_PER_STEP:
            await trio.lowlevel.checkpoint()
            await take_turn()


async def json_list(
    objects: Iterable[Any],
    *,
    passes: Callable[[Any], bool] | None = None,
    headers: Headers | None = None,
    pretty: bool = False,
) -> Response:
    """Return objects as a JSON list; see `encode_list`."""
    return json_response(await encode_list(objects, passes), headers=headers, pretty=pretty)


async def encode_list(objects: Iterable[Any], passes: Callable[[Any], bool] | None = None) -> bytes:
    """Encode a list step by step, so that the agent can do other work; bytes are JSON already.

    Raises:
        HttpError: the response would be larger than `RESPONSE_BYTES_MAX`.

    """
    parts: list[bytes] = []
    size = 0

    def take(step: list[Any]) -> None:
        nonlocal size
        parts.append(b",".join(step) if isinstance(step[0], bytes) else encode(step)[1:-1])
        size += len(parts[-1])
        if size > RESPONSE_BYTES_MAX:
            raise HttpError(
                500,
                f"the response is larger than {RESPONSE_BYTES_MAX} bytes; ask for less, for "
                f"example with a longer prefix",
            )

    await in_steps(objects, passes, take)
    return b"[%b]" % b",".join(parts)


def error_response(error: HttpError) -> Response:
    """Return an error as plain text, with a header that keeps browsers from guessing its type."""
    headers = {b"x-content-type-options": b"nosniff"}
    if error.reason:
        headers[b"x-consul-reason"] = ascii(error.reason)[1:-1].encode()
    return Response(error.text.encode(errors="replace"), error.status, headers, TEXT)


def read_headers(
    *, index: int, known_leader: bool = True, last_contact: float = 0.0, effective: str = "leader"
) -> Headers:
    """Return the headers of a read.

    Args:
        index: of the value that was read. 0 is sent as 1, because a client that waits for an index
            above 0 does not wait at all.
        known_leader: whether the server that answered knows a leader.
        last_contact: seconds since that server was last known to be up to date.
        effective: the consistency of the response: `leader`, `consistent` or `stale`.

    """
    return {
        b"x-consul-index": b"%d" % (index or 1),
        b"x-consul-knownleader": b"true" if known_leader else b"false",
        b"x-consul-lastcontact": b"%d" % round(last_contact * 1000),
        b"x-consul-effective-consistency": effective.encode(),
        b"x-consul-query-backend": b"blocking-query",
    }
