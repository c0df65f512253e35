"""Errors on the wire: a code that selects the exception class, and a human-readable message."""

from __future__ import annotations

from math import inf
from typing import Final

from catalog import errors
from catalog._cluster.rpc.channel import FAILURE, Frame
from quorum.errors import NotLeader, StateDiverged, Superseded
from quorumkit._errors import reason_of


class Unreachable(errors.NoServers):
    """An agent was not reached: nothing was sent."""


class ConnectionLost(errors.Indeterminate):
    """A call was sent, but no response arrived."""

    last_contact = -inf
    """When the agent last sent anything, on trio's clock."""


class AgentSilent(ConnectionLost):
    """A call was given up, because its agent answered no ping within the caller's patience."""


CODES: Final[dict[str, type[Exception]]] = {
    "no-leader": errors.NoLeader,
    "no-servers": errors.NoServers,
    "no-path": errors.NoPath,
    "busy": errors.Overloaded,
    "unavailable": errors.Unavailable,
    "indeterminate": errors.Indeterminate,
    "without-result": errors.AppliedWithoutResult,
    "not-registered": errors.NotRegistered,
    "no-token": errors.TokenNotFound,
    "denied": errors.Denied,
    "servers-needed": errors.ServersNeeded,
    "access-disabled": errors.AccessDisabled,
    "bad-request": errors.ProtocolError,
    "bad-value": ValueError,
    "failed": errors.QuorumError,
}
"""The most specific classes come first. A code never changes its meaning."""
REFUSED: Final = "refused:"
"""The prefix of the code of `Refused`; the refusal's own code follows."""
NOT_UPGRADED: Final = "not upgraded: "
"""Begins the message of `NotUpgraded`. Agents of 0.11 send and expect this, not a code."""


def failure_of(number: int, error: Exception) -> Frame:
    """Return the frame that reports an error; raise `LookupError` if it has no code."""
    code, text = _code_and_text(error)
    return Frame(FAILURE, number, code, text.encode(errors="replace"))


def _code_and_text(error: Exception) -> tuple[str, str]:
    """Return an error's code and message on the wire; raise `LookupError` if it has no code."""
    if isinstance(error, errors.Refused):
        return REFUSED + error.code, error.detail
    if isinstance(error, NotLeader | StateDiverged | Superseded):
        return "no-leader", error.reason
    if isinstance(error, errors.NotUpgraded):
        return "bad-request", NOT_UPGRADED + reason_of(error)
    for code, error_class in CODES.items():
        if isinstance(error, error_class):
            return code, reason_of(error)
    raise LookupError(f"{error!r} has no code")


def error_of(failure: Frame) -> Exception:
    """Return the error that a frame reports."""
    code = failure.label
    text = failure.body.decode(errors="replace")
    if code.startswith(REFUSED):
        return errors.CallRefused(text, code.removeprefix(REFUSED))
    if code == "bad-request" and text.startswith(NOT_UPGRADED):
        return errors.NotUpgraded(text.removeprefix(NOT_UPGRADED))
    error_class = CODES.get(code, errors.QuorumError)  # a later release may add codes
    return error_class(text)
