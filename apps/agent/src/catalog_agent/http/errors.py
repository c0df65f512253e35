"""Errors of the HTTP interface: a status and one sentence of plain text.

Consul's clients act on the status and show the text. This module alone maps the registry's errors
to statuses.
"""

from __future__ import annotations

from typing import Final

from catalog import (
    AccessDisabled,
    Denied,
    Indeterminate,
    NoLeader,
    NoPath,
    NoServers,
    NotRegistered,
    Overloaded,
    QuorumError,
    Refusal,
    Refused,
    ServersNeeded,
)
from quorum.errors import CommandFailed
from quorumkit import reason_of

NO_LEADER: Final = "No cluster leader"
"""Consul's clients look for these words, and for the next ones."""
NO_PATH: Final = "No path to datacenter"


class HttpError(Exception):
    """An error response.

    Nothing was changed unless its text says otherwise.
    """

    def __init__(self, status: int, text: str, *, reason: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.reason = reason
        """Details that clients do not expect in the text; they are sent as a header."""


def http_error_of(error: QuorumError | Refused | ValueError | TypeError) -> HttpError:
    """Return the error response for an error of the registry."""
    match error:
        case Denied():
            return HttpError(403, reason_of(error))
        case AccessDisabled():
            return HttpError(401, reason_of(error))
        case Refused():
            return HttpError(403 if error.code == Refusal.DENIED else 500, error.detail)
        case ValueError() if isinstance(error, CommandFailed) and error.args:  # raised at a server
            return HttpError(400, str(error.args[0]))
        case ServersNeeded():
            return HttpError(501, reason_of(error))
        case NoLeader():
            return HttpError(500, NO_LEADER)
        case NoServers():
            return HttpError(500, "No known Consul servers")
        case NoPath():
            return HttpError(500, NO_PATH, reason=reason_of(error))
        case Overloaded():
            return HttpError(503, f"rate limit exceeded, try again later: {reason_of(error)}")
        case Indeterminate():
            return HttpError(500, f"outcome unknown: {reason_of(error)}")
        case NotRegistered():
            return HttpError(404, reason_of(error))
        case QuorumError():
            return HttpError(500, reason_of(error))
        case _:
            return HttpError(400, reason_of(error))
