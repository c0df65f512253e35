"""Reads and writes of the registry, as all handlers make them.

A read applies the options of its request (consistency, blocking, filter) and returns the headers
for its response. A write returns true or false where Consul does, and raises an error otherwise.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any, Final, TypeVar

from attrs import evolve, has

from catalog import Applied, Command, Consistency, Reply
from catalog.extend import QueryRequest, Write
from catalog.features.services.queries import Lookup, ServiceQuery
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.unchecked import evolve_unchecked
from catalog.store.command import Refused
from catalog_agent.features.queries.requests import ExecuteQuery
from catalog_agent.filters import Fields, parse_filter
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.options import Options
from catalog_agent.http.responses import Headers, Response, encode_list, read_headers
from catalog_agent.http.to_json import Json

T = TypeVar("T")

WAIT_SPREAD: Final = 1 / 16
"""A blocking query waits up to this share longer than asked, so that clients that started together
do not all return together. Consul uses the same number."""


async def read(call: HttpRequest, request: QueryRequest[T]) -> tuple[T, Headers]:
    """Return the result of a read, and the headers for its response."""
    reply = await call.ask(_with_options(call, request))
    return reply.value, _headers(call.options, request, reply)


def _with_options(call: HttpRequest, request: QueryRequest[T]) -> QueryRequest[T]:
    options = call.options
    wanted: QueryRequest[Any] = request
    if options.cached and not options.index and isinstance(request, Lookup):
        wanted = evolve(request, max_age=options.max_age)
    if options.replication and isinstance(wanted, ServiceQuery):
        wanted = evolve(wanted, replication=options.replication)
    if options.index or options.max_stale is not None:
        wait = max(
            options.wait * (1 + call.site.random.random() * WAIT_SPREAD), INTERVAL_SECONDS_MIN
        )
        wanted = evolve(wanted, max_stale=options.max_stale, after=options.index or None, wait=wait)
    return evolve_unchecked(wanted, consistency=Consistency.STALE) if options.stale else wanted


def _headers(options: Options, request: QueryRequest[T], reply: Reply[T]) -> Headers:
    headers = read_headers(
        index=reply.index,
        known_leader=reply.known_leader,
        last_contact=reply.age,
        effective="stale" if options.stale else "consistent" if options.consistent else "leader",
    )
    # Without a token, only a lookup says that there is more: an empty one misleads its reader.
    if reply.filtered and (options.token or isinstance(request, Lookup | ExecuteQuery)):
        headers[b"x-consul-results-filtered-by-acls"] = b"true"
    if options.cached:
        headers[b"x-cache"] = b"HIT" if reply.cached else b"MISS"
        headers[b"age"] = b"%d" % round(reply.age if reply.cached else 0)
    return headers


async def respond_list(
    call: HttpRequest,
    request: QueryRequest[T],
    objects: Callable[[T], Iterable[Any]],
    fields: Fields,
    *,
    each: Callable[[Any], Json] | None = None,
) -> Response:
    """Return the result of a read as a list of those objects that pass the request's filter.

    Args:
        call: the request.
        request: the read.
        objects: makes JSON objects of the read's result. They may depend on nothing but the result
            and the URL, because the response is kept for as long as the result is the same.
        fields: the description of these objects.
        each: makes the JSON object of one value, if `objects` returns values instead. A value that
            has not changed is then not encoded again.

    """
    passes = filter_of(call, fields)  # first: an invalid filter must not wait for news
    reply = await call.ask(_with_options(call, request))
    encodings = call.site.encodings

    async def make() -> bytes:
        found = objects(reply.value)
        if each is not None:
            found = map(each if passes else partial(encodings.of, each), found)
        return await encode_list(found, passes)

    # A tuple has no weak references; equal blocking queries share the reply around it.
    key = call.options.variant + call.scope["path"]
    body = await encodings.body(key, reply.value if has(type(reply.value)) else reply, make)
    if reply.partial and body == b"[]":
        raise HttpError(500, "this agent knows only a part of the result, of which nothing matches")
    return call.json(body, headers=_headers(call.options, request, reply))


def filter_of(call: HttpRequest, fields: Fields) -> Callable[[Any], bool] | None:
    """Return the request's filter for objects with these fields.

    Without a filter that is `None`, with which Python's `filter` passes all objects that are not
    empty. Call this before anything is read or awaited.
    """
    if not call.options.filter:
        return None
    try:
        return parse_filter(call.options.filter, fields)
    except ValueError as error:  # Consul's words, by which its clients recognise the error
        raise HttpError(400, f"Failed to create boolean expression evaluator: {error}") from None


def near_of(call: HttpRequest) -> str:
    """Return the node to sort by distance from; an empty text: do not sort.

    `_agent` means the agent that received the request. Other data centres do not know its
    coordinate.
    """
    near = call.options.near or ""
    if near != "_agent":
        return near
    return call.site.name if call.is_here else ""


async def write(call: HttpRequest, command: Command[Any], *, no: Collection[str] = ()) -> bool:
    """Apply a command; return `False` if it was refused for one of the reasons in `no`.

    Raises:
        Refused: it was refused for another reason.

    """
    applied = await call.ask(Write(command))
    if applied.ok:
        return True
    if applied.refusal in no:
        return False
    raise Refused(applied)


async def apply(call: HttpRequest, command: Command[Any]) -> Applied:
    """Apply a command, and return its result."""
    return await call.ask(Write(command))
