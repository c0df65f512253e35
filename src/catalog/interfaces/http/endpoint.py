"""The request object for handlers, and the conversion of their errors to responses.

A handler takes a `Call` and returns a response. Every exception that it raises becomes a status and
a sentence here. A blocking query ends as soon as its client disconnects.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import lru_cache
from random import Random
from typing import Any, Final, TypeAlias, TypeVar

import trio
from attrs import evolve, field, frozen
from starlette.datastructures import Headers, QueryParams
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from catalog import Catalog
from catalog import Request as CatalogRequest
from catalog.errors import CatalogError
from catalog.interfaces.http.encodings import Encodings
from catalog.interfaces.http.errors import HttpError, http_error_of
from catalog.interfaces.http.options import (
    OPTION_HEADERS,
    Options,
    parse_bool,
    parse_number,
    read_options,
)
from catalog.interfaces.http.responses import empty, error_response, json_response

log = logging.getLogger("catalog")

T = TypeVar("T")

CLIENT_CLOSED: Final = 499
"""Status of a request whose client disconnected; no client receives it."""
PARSED_MAX: Final = 128
"""Query strings whose parameters and options are kept, because clients repeat them."""


@frozen
class Site:
    """The agent behind the interface."""

    catalog: Catalog
    name: str
    """The name of the agent and of its node."""
    datacenter: str
    default_policy: str = "allow"
    """See `AccessConfig.default_policy`; every response has it as a header."""
    random: Random = field(factory=Random)
    ui: bool = False
    """True if the web page is served."""
    dns_domain: str = "consul"
    dns_address: tuple[str, int] | None = None
    """The host and port of the DNS interface, if there is one."""
    encodings: Encodings = field(factory=Encodings, init=False, eq=False, repr=False)


@frozen
class Call:
    """One request, and the agent that received it."""

    site: Site
    request: Request
    options: Options
    params: QueryParams

    @property
    def is_blocking(self) -> bool:
        """Return whether the response may take minutes, because the client waits for a change."""
        return bool(self.options.index or self.has("hash")) and self.request.method == "GET"

    @property
    def datacenter(self) -> str:
        """Return the data centre that the request is for."""
        return self.options.datacenter or self.site.datacenter

    @property
    def is_here(self) -> bool:
        """Return whether that is the agent's own data centre."""
        return self.datacenter == self.site.datacenter

    @property
    def catalog(self) -> Catalog:
        """Return the catalog of that data centre."""
        here = self.site.catalog
        if self.options.token:
            here = here.with_token(self.options.token)
        return here if self.is_here else here.at(self.datacenter)

    async def ask(self, request: CatalogRequest[T]) -> T:
        """Have the catalog answer a request."""
        result: T = await self.catalog.ask(request)
        return result

    def part(self, name: str, *, missing: str) -> str:
        """Return a part of the path; `missing` is the error for an empty one."""
        text: str = self.request.path_params[name]
        if not text:
            raise HttpError(400, missing)
        return text

    def has(self, name: str) -> bool:
        """Return whether the query string has a parameter, with or without a value."""
        return name in self.params

    def text(self, name: str) -> str:
        """Return a parameter of the query string, or an empty text."""
        return self.params.get(name, "")

    def texts(self, name: str) -> tuple[str, ...]:
        """Return all values of a parameter that may be repeated."""
        return tuple(self.params.getlist(name))

    def number(self, name: str) -> int | None:
        """Return a number of the query string; `None`: there is no such parameter.

        Raises:
            ValueError: it is not a number. An empty value is an error as well: in a condition such
                as `?cas=` it means that the client's variable was empty.

        """
        return parse_number(self.text(name), what=name) if self.has(name) else None

    def flag(self, name: str) -> bool:
        """Return whether a parameter is present without a value, or true in Go's spelling."""
        text = self.params.get(name)
        return text is not None and (not text or parse_bool(text, what=name))

    def json(
        self, value: Any, *, headers: dict[str, str] | None = None, status: int = 200
    ) -> Response:
        """Return a value as JSON, formatted for people if the client asked for that."""
        return json_response(value, headers=headers, status=status, pretty=self.options.pretty)


Handler: TypeAlias = Callable[[Call], Awaitable[Response]]


class Endpoint:
    """An ASGI app for one path, with a handler for each method."""

    def __init__(self, site: Site, handlers: dict[str, Handler], *, local: bool = False) -> None:
        """Create the app; a `local` one is about the agent, whatever data centre is asked for."""
        self._site = site
        self._local = local
        self._handlers = handlers
        self._allowed = ",".join(("OPTIONS", *handlers))
        self._policy = (b"x-consul-default-acl-policy", site.default_policy.encode())

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to a request."""
        response = await self._respond(Request(scope, receive))
        response.raw_headers.append(self._policy)
        log.debug("http: %s %s: %s", scope["method"], scope["path"], response.status_code)
        await response(scope, receive, send)

    async def _respond(self, request: Request) -> Response:
        handler = self._handlers.get(request.method)
        if handler is not None:
            return await _handle(self._site, handler, request, local=self._local)
        if request.method == "OPTIONS":
            return empty(headers={"Allow": self._allowed})
        response = error_response(HttpError(405, f"method {request.method} not allowed"))
        response.headers["Allow"] = self._allowed
        return response


async def _handle(site: Site, handler: Handler, request: Request, *, local: bool) -> Response:
    try:
        headers = tuple(
            (name, text) for name, text in request.scope["headers"] if name in OPTION_HEADERS
        )
        call = Call(site, request, *_parse(request.scope["query_string"], headers, local=local))
        if call.is_blocking:
            return await _while_connected(handler, call)
        return await handler(call)
    except HttpError as error:
        return error_response(error)
    except (CatalogError, ValueError, TypeError) as error:
        return error_response(http_error_of(error))
    except ClientDisconnect:
        return empty(status=CLIENT_CLOSED)


@lru_cache(maxsize=PARSED_MAX)
def _parse(
    query: bytes, headers: tuple[tuple[bytes, bytes], ...], *, local: bool
) -> tuple[Options, QueryParams]:
    params = QueryParams(query)
    options = read_options(params, Headers(raw=list(headers)))
    return evolve(options, datacenter=None) if local else options, params


async def _while_connected(handler: Handler, call: Call) -> Response:
    """Run a handler that may take minutes, and cancel it if the client disconnects."""
    response: Response = empty(status=CLIENT_CLOSED)
    failed: Exception | None = None

    async def watch() -> None:
        while (await call.request.receive())["type"] != "http.disconnect":
            pass
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        try:
            response = await handler(call)
        except Exception as error:  # noqa: BLE001 - raised below, without the nursery's group
            failed = error
        nursery.cancel_scope.cancel()
    if failed is not None:
        raise failed
    return response
