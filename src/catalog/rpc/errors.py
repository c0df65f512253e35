"""Errors in answers between agents: a code and a sentence.

The code selects the class at the other end, and the sentence is for people. An error without a code
is a bug of the agent that answers: it logs the error, and the caller learns that the request
failed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from catalog.errors import (
    AccessDisabled,
    CatalogError,
    Indeterminate,
    NoLeader,
    NoPath,
    NoServers,
    NotRegistered,
    Overloaded,
    PermissionDenied,
    ProtocolError,
    ServersNeeded,
    TokenNotFound,
    Unavailable,
)


class NotLeading(NoLeader):
    """The server does not lead, and was not allowed to forward the request."""


class OtherServer(NoServers):
    """Only the server with this name can answer the request."""

    def __init__(self, name: str) -> None:
        super().__init__(f"server {name!r}, which has what the request is about, does not answer")
        self.name = name


class Unreachable(NoServers):
    """An agent was not reached: nothing was sent."""


class ConnectionLost(Indeterminate):
    """A request was sent, and no answer came."""


CODES: Final[Mapping[str, type[Exception]]] = {
    "not-leading": NotLeading,
    "no-leader": NoLeader,
    "no-servers": NoServers,
    "no-path": NoPath,
    "busy": Overloaded,
    "unavailable": Unavailable,
    "indeterminate": Indeterminate,
    "not-registered": NotRegistered,
    "no-token": TokenNotFound,
    "denied": PermissionDenied,
    "servers-needed": ServersNeeded,
    "access-disabled": AccessDisabled,
    "bad-request": ProtocolError,
    "bad-value": ValueError,
    "failed": CatalogError,
}
"""The most specific classes come first. A code never changes its meaning."""


def fault_of(error: Exception) -> tuple[str, str]:
    """Return the code and the sentence of an error; raise `LookupError` if it has no code."""
    for code, cls in CODES.items():
        if isinstance(error, cls):
            return code, str(error)
    raise LookupError(f"{error!r} has no code")


def raised(code: str, text: str) -> Exception:
    """Return the error for a code and a sentence."""
    return CODES.get(code, CatalogError)(text)
