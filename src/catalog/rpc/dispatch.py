"""Dispatch: each request is answered by this agent, or forwarded to one that can answer it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeAlias

from catalog.errors import ProtocolError
from catalog.rpc.forward import Route
from catalog.rpc.request import CALLER_ADDRESS, Answerer, Handler, Handlers, Request
from catalog.rpc.unchecked import evolve_unchecked

PATH_CHARS_MAX: Final = 200
"""Length of `Request.forwarded_for`: five IPv6 addresses."""

Middleware: TypeAlias = Callable[[type[Request[Any]], Handler], Handler]
"""Takes a type of request and its route; returns the route, or a handler that wraps it."""


class Dispatcher:
    """Sends each request where its declaration says."""

    def __init__(
        self,
        datacenter: str,
        handlers: Handlers,
        *,
        servers: Route,
        wan: Route,
        kinds: Iterable[type[Request[Any]]] = (),
        middleware: Sequence[Middleware] = (),
        audited: bool = False,
    ) -> None:
        """Create the dispatcher.

        Args:
            datacenter: the data centre of this agent.
            handlers: for the requests that this agent answers by itself.
            servers: reaches the servers of this data centre.
            wan: reaches other data centres and the WAN gossip pool.
            kinds: the types of requests that this agent knows; `middleware` is offered each.
            middleware: the first one sees a request first.
            audited: true to fill in `Request.forwarded_for`.

        """
        self._datacenter = datacenter
        self._handlers = handlers
        self._servers = servers
        self._wan = wan
        self._audited = audited
        self._kinds = tuple(kinds)
        self._wrapped = {
            kind: handler
            for kind in self._kinds
            if (handler := _wrap(kind, self._route, middleware)) != self._route
        }

    async def answer(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """Return the result, which is `Packed` if another agent answered; see `Route.ask`.

        A request with `no_forward` has already passed the middleware of another server.
        """
        if self._audited:
            request = _with_caller(request)
        if not no_forward and (wrapped := self._wrapped.get(type(request))) is not None:
            return await wrapped(request)
        return await self._route(request, no_forward=no_forward)

    async def answer_remote(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """Answer a request from another data centre; raise `ValueError` if it is not for this one.

        Requests are never forwarded to a third data centre.
        """
        check_forwardable(request)
        if request.datacenter != self._datacenter:
            raise ValueError(
                f"a request for data centre {request.datacenter!r} came to {self._datacenter!r}, "
                f"which does not forward it"
            )
        return await self.answer(request, no_forward=no_forward)

    def is_elsewhere(self, request: Request[Any]) -> bool:
        """Return whether another data centre answers the request."""
        return request.datacenter not in ("", self._datacenter)

    async def _route(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        if self.is_elsewhere(request):
            check_forwardable(request)
            return await self._wan.ask(request)
        handler = self._handlers.get(type(request))
        if handler is not None:
            return await handler(request)
        if request.ANSWERER is Answerer.AGENT and type(request) not in self._kinds:
            raise ProtocolError(  # a server would apply it to its own node
                f"{type(request).__name__} concerns this agent, which does not know it: open the "
                f"agent with the feature that declares it"
            )
        route = self._wan if request.ANSWERER is Answerer.WAN else self._servers
        return await route.ask(request, no_forward=no_forward)


def _wrap(kind: type[Request[Any]], handler: Handler, middleware: Sequence[Middleware]) -> Handler:
    for wrap in reversed(middleware):
        handler = wrap(kind, handler)
    return handler


def _with_caller(request: Request[Any]) -> Request[Any]:
    """Add the caller's address to `Request.forwarded_for`."""
    address = CALLER_ADDRESS.get()
    if not address:
        return request
    path = f"{request.forwarded_for} {address}".strip()[-PATH_CHARS_MAX:]
    return evolve_unchecked(request, forwarded_for=path)


def check_forwardable(request: Request[Any]) -> None:
    """Raise `ValueError` for a request that no other data centre answers."""
    if not request.ANY_DATACENTER:
        raise ValueError(
            f"{type(request).__name__} concerns one agent, and is not forwarded to another data "
            f"centre: ask an agent there"
        )
