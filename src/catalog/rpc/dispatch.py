"""Dispatch: each request is answered by this agent, or forwarded to one that can answer it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol, TypeVar

from catalog.features.services.queries import Lookup
from catalog.features.services.values import View
from catalog.rpc.codec import unpacked
from catalog.rpc.forward import Route
from catalog.rpc.request import CALLER_ADDRESS, Answerer, Handler, Request
from catalog.store.query import Reply
from catalog.unchecked import replaced

T = TypeVar("T")

PATH_CHARS_MAX = 200
"""Length of `Request.forwarded_for`: five IPv6 addresses."""


class Cache(Protocol):
    """Answers lookups that accept a cached result (`Lookup.max_age`)."""

    async def lookup(self, request: Lookup) -> Reply[View]:
        """Return the cached instances, or ask a server."""


class Dispatcher:
    """Sends each request where its declaration in `catalog.requests` says."""

    def __init__(self, datacenter: str, *, servers: Route, wan: Route) -> None:
        self.handlers: Mapping[type[Request[Any]], Handler] = {}
        """For the requests that this agent answers by itself."""
        self.cache: Cache | None = None
        self.audited = False
        """True to fill in `Request.forwarded_for`."""
        self.overlays: Mapping[type[Request[Any]], Handler] = {}
        """For the reads to which this agent adds the instances with gossip replication."""
        self._datacenter = datacenter
        self._servers = servers
        """Reaches the servers of this data centre."""
        self._wan = wan
        """Reaches other data centres and the WAN gossip pool."""

    async def ask(self, request: Request[T]) -> T:
        """Return the result of a request."""
        answer: T = unpacked(await self.answer(request))
        return answer

    async def answer(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """Return the result, which is `Packed` if another agent answered; see `Route.ask`."""
        overlay = self.overlays.get(type(request))
        if overlay is not None and not no_forward and not self.is_elsewhere(request):
            return await overlay(request)
        return await self.route(request, no_forward=no_forward)

    async def route(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """Return the result as `answer` does, but without `overlays`."""
        if self.cache is not None and isinstance(request, Lookup) and request.max_age is not None:
            return await self.cache.lookup(request)
        request = self.with_caller(request)
        if self.is_elsewhere(request):
            check_forwardable(request)
            return await self._wan.ask(request)
        handler = self.handlers.get(type(request))
        if handler is not None:
            return await handler(request)
        route = self._wan if request.ANSWERER is Answerer.WAN else self._servers
        return await route.ask(request, no_forward=no_forward)

    async def answer_remote(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """Answer a request from another data centre; raise `ValueError` if it is not for this one.

        Requests are never forwarded to a third data centre.
        """
        check_forwardable(request)
        if request.datacenter != self._datacenter:
            raise ValueError(
                f"a request for data centre {request.datacenter!r} came to {self._datacenter!r}, "
                f"which does not forward it; nothing was done"
            )
        return await self.answer(request, no_forward=no_forward)

    def with_caller(self, request: Request[Any]) -> Request[Any]:
        """Add the caller's address to `Request.forwarded_for`, if there is an audit log."""
        if self.audited and (address := CALLER_ADDRESS.get()):
            path = f"{request.forwarded_for} {address}".strip()[-PATH_CHARS_MAX:]
            request = replaced(request, forwarded_for=path)
        return request

    def is_elsewhere(self, request: Request[Any]) -> bool:
        """Return whether another data centre answers the request."""
        return request.datacenter not in ("", self._datacenter)


def check_forwardable(request: Request[Any]) -> None:
    """Raise `ValueError` for a request that no other data centre answers."""
    if not request.ANY_DATACENTER:
        raise ValueError(
            f"{type(request).__name__} concerns one agent, and is not forwarded to another data "
            f"centre; nothing was done: ask an agent there"
        )
