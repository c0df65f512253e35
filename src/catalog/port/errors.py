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
    AppliedWithoutResult,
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
from catalog.rpc.outcome import Applied, Refused, refusal_code
from quorum.errors import SessionExpired
from quorumkit.errors import reason_of


class NotLeading(NoLeader):
    """The server does not lead, and was not allowed to forward the request."""


class Behind(NotLeading):
    """The server may miss changes, so it lets no request wait for one: ask another server.

    It travels as `NotLeading`.
    """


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
    "without-result": AppliedWithoutResult,
    "session-expired": SessionExpired,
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
REFUSED: Final = "refused:"
"""The beginning of the code of `Refused`; the code of the refusal follows."""


def fault_of(error: Exception) -> tuple[str, str]:
    """Return the code and the sentence of an error; raise `LookupError` if it has no code."""
    if isinstance(error, Refused):
        return f"{REFUSED}{error.applied.refusal}", reason_of(error)
    for code, cls in CODES.items():
        if isinstance(error, cls):
            return code, reason_of(error)
    raise LookupError(f"{error!r} has no code")


def raised(code: str, text: str) -> Exception:
    """Return the error for a code and a sentence."""
    if code.startswith(REFUSED):
        return Refused(Applied(0, refusal_code(code.removeprefix(REFUSED)), text))
    return CODES.get(code, CatalogError)(text)
