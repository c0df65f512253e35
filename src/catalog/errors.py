"""The catalog's exceptions. Errors shared with `quorum` are the same classes.

    QuorumError
    ├── Unavailable     it cannot be done now; nothing was written, and a retry is safe
    │   ├── NoLeader    no leader can be reached
    │   ├── NoServers   no agent that could answer can be reached
    │   ├── NoPath      another data centre is unknown, or cannot be reached
    │   └── Overloaded  there are too many requests
    ├── Indeterminate   a write was sent, and its outcome is unknown
    ├── AppliedWithoutResult    a command was applied, but its result cannot be sent
    ├── Refused         a command or a query has refused to run, and has changed nothing
    ├── ProtocolError   data is invalid, or the other end lacks the method; nothing was written
    │   └── NotUpgraded the call is too new for this rollout; retry when it is complete
    ├── NotRegistered   a report for a service or check that is not registered with this agent
    ├── ServersNeeded   a request for keys, sessions or locks in a cluster without servers
    ├── AccessDisabled  a request about tokens or policies while access control is disabled
    ├── LockHeld        a lock was tried with `wait=False`, and is not free
    ├── SessionLost     a session or lock was lost before its block exited
    ├── RowLost         a row of `Catalog.keep` may have been lost before its block exited
    ├── ConfigError     an invalid setting; nothing was started
    ├── StartError      the agent could not start: port in use, wrong directory, no address answers
    ├── AgentFailed     the agent had to stop: its disk failed, or there is a bug
    └── Denied          the caller's token does not permit the request; see `catalog acl explain`
        └── TokenNotFound   the caller's token does not exist, or has expired

Constructors raise plain `ValueError` or `TypeError` for invalid arguments, such as port 70000:
nothing was sent, and nothing changed.
"""

import enum

from quorum.errors import (
    AppliedWithoutResult,
    ConfigError,
    Denied,
    Indeterminate,
    LockHeld,
    NotUpgraded,
    Overloaded,
    ProtocolError,
    QuorumError,
    Unavailable,
)


class NotRegistered(QuorumError, LookupError):
    """The service or check is not registered with this agent.

    Nothing changed.
    Register the service (with its checks) first; after a removal, register it again.
    """


class Refusal(enum.StrEnum):
    """General-purpose refusal codes. Each part of a registry may define more."""

    REFUSED = "refused"
    """The default code, used if the method specifies none."""
    CONFLICT = "conflict"
    """The modify index differs from the expected one, or an expectation of a transaction failed."""
    ID_TAKEN = "id or name taken"
    """Another row has this ID or name."""
    DENIED = "permission denied"
    """The caller's token lacks a permission for this step of a transaction."""
    TOO_LARGE = "too large"
    """A transaction would return more than one response can hold."""


class Refused(Exception):
    """A command or query was refused. Any writes that it made to tables are rolled back.

    Raise this in a command or query. The exception that reaches the caller is also a
    `quorum.CommandFailed`. Read the state before retrying: the same call will be refused until the
    cause is resolved.

    Args:
        detail: a human-readable reason, including what to do.
        code: a machine-readable reason, such as "conflict".

    """

    def __init__(self, detail: str, code: str = Refusal.REFUSED) -> None:
        super().__init__(detail)
        self.detail: str = detail
        self.code: str = str(code)


class CallRefused(Refused, QuorumError):
    """The form in which a caller gets a `Refused` that is not a `quorum.CommandFailed` already."""


class SessionLost(QuorumError):
    """A session was invalidated or lost a key before its owner released it.

    Another session may hold the lock by now, so the block was cancelled. Stop using the protected
    resource, and acquire the lock again.
    """


class RowLost(QuorumError):
    """The row of a `Catalog.keep` block was removed, or could not be renewed in time.

    An exclusive block is cancelled, because another process may take over the row: stop the work
    that depends on it, and enter a new block. A non-exclusive block keeps running and rewrites the
    row.
    """


class StartError(QuorumError):
    """An agent could not start with its settings.

    The agent is not running, and its data directory is unchanged. The message gives the cause: a
    port in use, a directory that belongs to another agent or cluster, or join addresses that do not
    answer.
    """


class AgentFailed(QuorumError):
    """A running agent had to stop.

    Acknowledged writes are safe on the other servers. The message gives the cause; fix it, then
    restart the agent.
    """


class NoLeader(Unavailable):
    """There is no leader, because too few servers are running or can reach each other.

    Nothing was written. Retry in a few seconds. If the error persists, check that a majority of the
    servers are running.
    """


class NoServers(Unavailable):
    """No agent that can handle the request is reachable.

    Nothing was written. Check that the agents are running and that the address is correct.
    """


class NoPath(Unavailable):
    """The requested data centre is unknown, or none of its servers is reachable.

    Nothing was written in either data centre. The message gives the cause and the server that was
    tried last. If the name is correct, check that the data centres are joined (`catalog join
    --wan`) and can reach each other.
    """


NO_TOKEN = "ACL not found"  # noqa: S105 - a message
"""The suffix of the `TokenNotFound` message, as in Consul."""
DISABLED = "ACL support disabled"
"""The text of `AccessDisabled`, as in Consul."""
IN_PRIMARY = "tokens, policies and roles are managed in the data centre "
"""The prefix of the denial with which a secondary data centre redirects to the primary."""


class TokenNotFound(Denied):
    """The caller's token does not exist, or has expired.

    Nothing was done.
    Get another token.
    """


class ServersNeeded(QuorumError):
    """The request requires servers, but the cluster is serverless.

    Nothing was done, and a retry does not help. Start servers, and run the agents without
    `serverless`.
    """


class AccessDisabled(QuorumError):
    """Tokens and policies cannot be used, because access control is disabled.

    Nothing was done.
    Enable it on the servers (`[acl]` in the configuration file), or, if it was turned off, with
    `catalog acl mode`.
    """


__all__ = [
    "AccessDisabled",
    "AgentFailed",
    "AppliedWithoutResult",
    "ConfigError",
    "Denied",
    "Indeterminate",
    "LockHeld",
    "NoLeader",
    "NoPath",
    "NoServers",
    "NotRegistered",
    "NotUpgraded",
    "Overloaded",
    "ProtocolError",
    "QuorumError",
    "Refusal",
    "Refused",
    "RowLost",
    "ServersNeeded",
    "SessionLost",
    "StartError",
    "TokenNotFound",
    "Unavailable",
]
