"""The exceptions of the catalog. Those that `quorum` also raises are the same classes.

    CatalogError        another name of `quorum.QuorumError`
    ├── Unavailable     it cannot be done now; nothing was written, and a retry is safe
    │   ├── NoLeader    no leader can be reached
    │   ├── NoServers   no agent that could answer can be reached
    │   ├── NoPath      another data centre is unknown, or cannot be reached
    │   └── Overloaded  there are too many requests
    ├── Indeterminate   a write was sent, and its outcome is unknown
    ├── AppliedWithoutResult    a command was applied, but its result cannot be sent
    ├── Refused         a command or a query has refused to run, and has changed nothing
    ├── ProtocolError   data is invalid, or the other end lacks the method; nothing was written
    ├── NotRegistered   a report for a service or check that is not registered with this agent
    ├── ServersNeeded   a request for keys, sessions or locks in a cluster without servers
    ├── AccessDisabled  a request about tokens or policies while access control is disabled
    ├── SessionLost     a session or lock that ended before its block
    ├── RowLost         a row of `Catalog.keep` that may have ended before its block
    ├── ConfigError     an invalid setting; nothing was started
    ├── StartError      the agent could not start: port in use, wrong directory, no address answers
    ├── AgentFailed     the agent had to stop: its disk failed, or there is a bug
    └── PermissionDenied    the caller's token does not permit the request
        └── TokenNotFound   the caller's token does not exist, or has expired

Constructors raise plain `ValueError` or `TypeError` for invalid arguments, such as port 70000:
nothing was sent, and nothing changed.
"""

import enum
from typing import TypeAlias

from quorum.errors import (
    AppliedWithoutResult,
    ConfigError,
    Denied,
    Indeterminate,
    Overloaded,
    ProtocolError,
    QuorumError,
    Unavailable,
)

CatalogError: TypeAlias = QuorumError
"""The base class of the exceptions of both packages."""


class NotRegistered(CatalogError, LookupError):
    """The service or check is not registered with this agent.

    Nothing changed.
    Register the service (with its checks) first; after a removal, register it again.
    """


class Refusal(enum.StrEnum):
    """The codes of refusals that concern no single part of a registry. Parts have further codes."""

    REFUSED = "refused"
    """The method gave no other code."""
    CONFLICT = "conflict"
    """The modify index differs from the expected one, or an expectation of a transaction failed."""
    ID_TAKEN = "id or name taken"
    """Another row has this ID or name."""
    DENIED = "permission denied"
    """The caller's token lacks a permission for this step of a transaction."""
    TOO_LARGE = "too large"
    """A transaction would return more than one response can hold."""


class Refused(Exception):
    """A command or a query cannot be carried out. All that it has written to tables is undone.

    The method raises this, and its caller gets it as a `quorum.CommandFailed` too. Read the state
    before you retry: the same call is refused again until the cause has changed.

    Args:
        detail: the reason and what to do, for people.
        code: the reason for programs, such as "conflict".

    """

    def __init__(self, detail: str, code: str = Refusal.REFUSED) -> None:
        super().__init__(detail)
        self.detail, self.code = detail, str(code)


class CallRefused(Refused, CatalogError):
    """The form in which a caller gets a `Refused` that is not a `quorum.CommandFailed` already."""


class SessionLost(CatalogError):
    """A session ended, or lost a key, before its owner released it.

    Another session may hold the lock by now, so the block was cancelled. Stop using the protected
    resource, and acquire the lock again.
    """


class RowLost(CatalogError):
    """The row of a `Catalog.keep` block was removed, or could not be renewed in time.

    An exclusive block is cancelled, because another process may get the row: stop the work that
    depends on it, and enter a new block. Any other block goes on, and writes the row again.
    """


class StartError(CatalogError):
    """An agent could not start with its settings.

    It is not running, and its directory is unchanged. The message gives the cause: a port in use, a
    directory of another agent or cluster, or join addresses that do not answer.
    """


class AgentFailed(CatalogError):
    """An agent had to stop while it ran.

    Acknowledged writes are safe on the other servers. The message gives the cause; fix it, then
    restart the agent.
    """


class NoLeader(Unavailable):
    """The servers have no leader: too few of them are up or see each other.

    Nothing was written. Retry in some seconds; if it stays so, see whether a majority of the
    servers is running.
    """


class NoServers(Unavailable):
    """No agent that could answer was reached.

    Nothing was written. See whether the agents are running, and that the address is one of theirs.
    """


class NoPath(Unavailable):
    """No server of the data centre that was named is known, or none of them was reached.

    Nothing was written in either data centre. The message gives the cause and the server that was
    tried last. If the name is correct, check that the data centres are joined (`catalog join
    --wan`) and can reach each other.
    """


PermissionDenied: TypeAlias = Denied
"""The caller's token does not permit the call; `catalog acl explain` shows which rule decided."""

NO_TOKEN = "ACL not found"  # noqa: S105 - a message
"""Ends the text of `TokenNotFound`, as in Consul."""
DISABLED = "ACL support disabled"
"""The text of `AccessDisabled`, as in Consul."""
IN_PRIMARY = "tokens, policies and roles are managed in the data centre "
"""Begins the denial by which a secondary data centre sends a caller to the primary one."""


class TokenNotFound(PermissionDenied):
    """The caller's token does not exist, or has expired.

    Nothing was done.
    Get another token.
    """


class ServersNeeded(CatalogError):
    """The request needs servers, and the cluster is configured to have none.

    Nothing was done, and a retry does not help. Start servers, and agents without `serverless`.
    """


class AccessDisabled(CatalogError):
    """Tokens and policies cannot be used, because access control is disabled.

    Nothing was done.
    Enable it on the servers (`[acl]` in the configuration file), or, if it was turned off, with
    `catalog acl mode`.
    """


__all__ = [
    "AccessDisabled",
    "AgentFailed",
    "AppliedWithoutResult",
    "CatalogError",
    "ConfigError",
    "Indeterminate",
    "NoLeader",
    "NoPath",
    "NoServers",
    "NotRegistered",
    "Overloaded",
    "PermissionDenied",
    "ProtocolError",
    "Refusal",
    "Refused",
    "RowLost",
    "ServersNeeded",
    "SessionLost",
    "StartError",
    "TokenNotFound",
    "Unavailable",
]
