"""An agent's reports about itself, about the members of its gossip pool, and about their keys."""

from __future__ import annotations

import enum
from collections.abc import Mapping

from attrs import field, frozen

from catalog._cluster.callers import Caller


class Role(enum.Enum):
    """The role of an agent in the cluster."""

    SERVER = "server"
    """A member of the Raft cluster."""
    CLIENT = "client"
    """A member of the gossip pool only; it is a client of the servers."""


class MemberHealth(enum.Enum):
    """The state of a member, as the failure detector sees it."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    """The member missed a probe, but can still refute the suspicion."""
    FAILED = "failed"
    LEFT = "left"

    @property
    def alive(self) -> bool:
        """True if requests can be sent to the member, even if it is suspected."""
        return self in (MemberHealth.ALIVE, MemberHealth.SUSPECT)


@frozen
class Member:
    """An agent in the gossip pool."""

    name: str
    address: str
    """`host:port` for all protocols."""
    role: Role
    datacenter: str
    health: MemberHealth
    meta: Mapping[str, str] = field(factory=dict, hash=False)
    node_id: str = ""
    """The UUID of the member's node."""

    def visible_to(self, caller: Caller) -> Member | None:
        """Return this member if the caller may read its node; see `Caller.visible`."""
        return self if caller.may_read("node", self.name) else None


@frozen
class AgentInfo:
    """A summary of one agent; the fields about Raft are `None` unless it is a running server."""

    name: str
    agent: Role
    address: str
    datacenter: str
    cluster: str
    version: str
    epoch: str | None = None
    """The cluster ID, which client agents know too. A server reports the ID stored with its
    data."""
    role: str | None = None
    term: int | None = None
    leader: str | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    last_index: int | None = None
    snapshot_index: int | None = None
    peers: Mapping[str, str] = field(factory=dict, hash=False)
    """The servers in the Raft configuration, as `{name: address}`. Unknown addresses are empty."""
    services: int = 0
    """The number of services that are registered with this agent."""
    members: int = 0
    """The number of members that are alive, including this agent."""
    state: str = ""
    """A human-readable description of the agent's current activity."""
    instance: str = ""
    """A random string that changes each time the agent starts."""
    uptime: float = 0.0
    """Seconds since the agent started."""
    needs_token: bool = False
    """True if access control is enforced, and denies by default."""


@frozen
class AgentDetails:
    """An agent, and its entry in the gossip pool."""

    info: AgentInfo
    member: Member


class KeyAction(enum.Enum):
    """An operation on the gossip encryption keys of all agents."""

    LIST = "list"
    INSTALL = "install"
    """Accept messages that are encrypted with the key."""
    USE = "use"
    """Encrypt with the key."""
    REMOVE = "remove"
    """Reject messages that are encrypted with the key."""
    ROTATE = "rotate"
    """Install the key, use it, and remove all others."""


@frozen
class KeysReport:
    """The agents' gossip encryption keys; each key is named by its fingerprint."""

    members: int
    """The number of agents that answered."""
    keys: Mapping[str, int]
    """For each key, the number of agents that have it."""
    primary: Mapping[str, int]
    """For each key, the number of agents that encrypt with it."""
    silent: tuple[str, ...]
    """The live agents that did not respond."""
