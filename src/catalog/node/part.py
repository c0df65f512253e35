"""Parts: the state and the tasks that a feature has on one node or one server."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeVar

from catalog.errors import ConfigError
from catalog.rpc.needs import UNRESTRICTED, Caller
from catalog.rpc.request import Handler, Handlers, Request, handlers_of
from catalog.statistics import Gauge

P = TypeVar("P", bound="Part")


class Part:
    """The state and the tasks of a feature on one node. All methods are optional.

    The node constructs all parts before it joins its cluster, and then starts `run` of each one. A
    constructor may keep the node, and get earlier parts from it, but it must not send requests.
    """

    def handlers(self) -> Handlers:
        """Return the handlers of requests; by default, the methods marked with `answers`."""
        return handlers_of(self)

    def middleware(self, kind: type[Request[Any]], route: Handler) -> Handler:  # noqa: ARG002
        """Return the handler for the requests of one type that arrive at this node.

        It is called once for each type, on the parts in `Feature.on_agent`. `route` brings a
        request to the node that answers it; use `unpacked` to look into its result. The first
        feature sees a request first. Access control comes later, where the request is answered.
        """
        return route

    async def run(self) -> None:
        """Run the part's tasks. They are cancelled when the node closes; an error ends the node."""

    async def leave(self) -> None:
        """Clean up before the node leaves its cluster. This is cancelled after five seconds."""

    async def report_failure(self, error: Exception) -> None:
        """Tell the other servers why this one has to stop; requests are forwarded to them."""

    def gauges(self) -> Iterable[Gauge]:
        """Return the part's numbers for monitoring."""
        return ()


class Guard(Part):
    """A part that decides who may send which request. This base class allows everything."""

    @property
    def denies(self) -> bool:
        """True if requests without a token are denied by default."""
        return False

    def protect(self, kind: type[Request[Any]], handler: Handler) -> Handler:  # noqa: ARG002
        """Return a handler that checks the permissions of the sender before it answers."""
        return handler

    def token(self, *, own: bool) -> str:  # noqa: ARG002
        """Return the secret for this process's requests that have none; `own`: the node sent it."""
        return ""

    async def caller(self, request: Request[Any]) -> Caller:  # noqa: ARG002
        """Return a request's sender, for middleware that adds values of its own to a result."""
        return UNRESTRICTED


def find_part(parts: Iterable[Part], kind: type[P]) -> P | None:
    """Return the first part of a class, or `None`."""
    return next((part for part in parts if isinstance(part, kind)), None)


def require_part(parts: Iterable[Part], kind: type[P]) -> P:
    """Return the first part of a class; raise `ConfigError` if there is none."""
    part = find_part(parts, kind)
    if part is None:
        raise ConfigError(
            f"this node has no part {kind.__name__}: pass the feature of {kind.__module__} to "
            f"open_node, before the features that use it"
        )
    return part


def guard_of(parts: Iterable[Part], *, required: bool) -> Guard:
    """Return the guard among these parts; raise `ConfigError` if one is required and missing."""
    guard = find_part(parts, Guard)
    if guard is None and required:
        raise ConfigError(
            "access control is enabled, but no feature enforces it: pass catalog.features.acl.ACL "
            "to open_node"
        )
    return guard or Guard()


def protected_handlers(
    kernel: Handlers, parts: Iterable[Part], guard: Guard, known: Iterable[type[Request[Any]]]
) -> Handlers:
    """Return the handlers of the kernel and of the parts, each protected by the guard.

    Raises:
        ConfigError: a part answers a request that is not among the `known` ones.

    """
    handlers = dict(kernel)
    for part in parts:
        handlers |= part.handlers()
    if unknown := sorted(kind.__name__ for kind in handlers.keys() - known):
        raise ConfigError(
            f"a part answers {', '.join(unknown)}, which no feature declares: add it to the "
            f"`requests` of its feature"
        )
    return {kind: guard.protect(kind, handler) for kind, handler in handlers.items()}
