"""Registry reads and writes shared by all handlers.

A read takes the options of its request (consistency, blocking, filter), and its reply gives the
headers of the response. A write returns true or false where Consul does.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

from attrs import has

from catalog import Consistency, ReadOptions, Refused, Reply, View
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.lowlevel import Lookups
from catalog.parts import NodeView
from catalog_agent.filters import Fields, parse_filter
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Headers, Response, encode_list, read_headers
from catalog_agent.http.to_json import Json

P = ParamSpec("P")
T = TypeVar("T")

CURRENT: Final = ReadOptions()
STALE: Final = ReadOptions(Consistency.STALE)
WAIT_SPREAD: Final = 1 / 16
"""A blocking query waits up to this share longer than asked, so that clients that started together
do not all return together. Consul uses the same number."""


def options_of(call: HttpRequest, *, may_cache: bool = False) -> ReadOptions:
    """Return the options for the read of a request; `?cached` counts only with `may_cache`."""
    options = call.options
    max_age = options.max_age if may_cache and options.cached and not options.index else None
    if not options.index and options.max_stale is None and max_age is None:
        return STALE if options.stale else CURRENT
    wait = options.wait * (1 + call.site.random.random() * WAIT_SPREAD)
    return ReadOptions(
        Consistency.STALE if options.stale else Consistency.DEFAULT,
        max_stale=options.max_stale,
        after=options.index or None,
        wait=max(wait, INTERVAL_SECONDS_MIN),
        max_age=max_age,
    )


def headers_of(call: HttpRequest, reply: Reply[Any], *, of_instances: bool = False) -> Headers:
    """Return the headers for the reply to a read.

    Without a token, only a list of instances says that there is more: an empty one misleads.
    """
    options = call.options
    headers = read_headers(
        index=reply.index,
        known_leader=reply.known_leader,
        last_contact=reply.age,
        effective="stale" if options.stale else "consistent" if options.consistent else "leader",
    )
    if reply.filtered and (options.token or of_instances or isinstance(reply.value, View)):
        headers[b"x-consul-results-filtered-by-acls"] = b"true"
    if options.cached:
        headers[b"x-cache"] = b"HIT" if reply.cached else b"MISS"
        headers[b"age"] = b"%d" % round(reply.age if reply.cached else 0)
    return headers


async def read(
    call: HttpRequest,
    query: Callable[Concatenate[Any, P], Reply[T]],
    /,
    *args: P.args,
    **kwargs: P.kwargs,
) -> tuple[T, Headers]:
    """Return the result of a query of the replicated class, and the headers for its response."""
    reply = await call.catalog.query(options_of(call), query, *args, **kwargs)
    return reply.value, headers_of(call, reply)


def read_instances(call: HttpRequest, service: str) -> Awaitable[Reply[View]]:
    """Read the instances of a service, whatever their health."""
    return call.catalog.call(
        Lookups.lookup,
        service,
        options_of(call, may_cache=True),
        healthy=False,
        near=near_of(call),
        node_meta=call.options.node_meta,
        replication=call.options.replication,
    )


def read_node(call: HttpRequest, name: str) -> Awaitable[Reply[NodeView | None]]:
    """Read a node with its instances."""
    replication = call.options.replication
    return call.catalog.call(Lookups.node, name, options_of(call), replication=replication)


def read_nodes(call: HttpRequest, **selection: Any) -> Awaitable[Reply[tuple[NodeView, ...]]]:
    """Read the nodes; keyword arguments are passed to `Lookups.nodes`."""
    replication = call.options.replication
    return call.catalog.call(Lookups.nodes, options_of(call), replication=replication, **selection)


async def respond_list(
    call: HttpRequest,
    reply: Reply[T],
    objects: Callable[[T], Iterable[Any]],
    passes: Callable[[Any], bool] | None = None,
    *,
    encode: Callable[[Any], Json] | None = None,
) -> Response:
    """Return a reply as a list. It is encoded once for all requests that have got the same one.

    Args:
        call: the request.
        reply: the reply to its read.
        objects: makes JSON objects of the reply's value. They may depend on nothing but the value
            and the URL, because the response is kept for as long as the value is the same.
        passes: see `filter_of`.
        encode: makes the JSON object of one value, if `objects` returns values instead. A value
            that has not changed is then not encoded again.

    """
    encodings = call.site.encodings

    async def make() -> bytes:
        found = objects(reply.value)
        if encode is not None:
            found = map(encode if passes else partial(encodings.of, encode), found)
        return await encode_list(found, passes)

    return await respond_once(call, reply, make)


async def respond_once(
    call: HttpRequest, reply: Reply[Any], make: Callable[[], Awaitable[bytes]]
) -> Response:
    """Return the JSON that `make` has made of a reply, for this request or for an equal one."""
    # A tuple has no weak references; equal blocking queries share the reply around it.
    key = call.options.variant + call.scope["path"]
    source = reply.value
    body = await call.site.encodings.body(key, source if has(type(source)) else reply, make)
    if reply.partial and body == b"[]":
        raise HttpError(500, "this agent knows only a part of the result, of which nothing matches")
    return call.json(body, headers=headers_of(call, reply))


def filter_of(call: HttpRequest, fields: Fields) -> Callable[[Any], bool] | None:
    """Return the request's filter for objects with these fields.

    Without a filter that is `None`, with which Python's `filter` passes all objects that are not
    empty. Call this before anything is read, so that an invalid filter fails without blocking.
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
        return near and checked_name(near)
    return call.site.name if call.is_here else ""


async def succeeds(write: Awaitable[object], *, no: Collection[str]) -> bool:
    """Await a write; return false if it is refused with one of the codes in `no`."""
    try:
        await write
    except Refused as refused:
        if refused.code not in no:
            raise
        return False
    return True
