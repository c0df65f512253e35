"""Requests about one agent: its members, its state, and operator requests such as leave."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from typing import Final

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.errors import Unavailable
from catalog.limits import check_name
from catalog.needs import FILTERED, OPEN, READ, WRITE, Caller, Need, need
from catalog.rpc.request import Answerer, Request, request

LEAVE_SECONDS_MAX: Final = 20.0
"""The longest time that an agent needs to leave."""


class Role(enum.Enum):
    """The role of an agent in the cluster."""

    SERVER = "server"
    """A member of the Raft cluster."""
    CLIENT = "client"
    """A member of the gossip pool only; it forwards requests to a server."""


class MemberHealth(enum.Enum):
    """The state of a member, as the failure detector sees it."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    """It did not answer a probe, and can still refute the suspicion."""
    FAILED = "failed"
    LEFT = "left"

    @property
    def alive(self) -> bool:
        """True if requests can be sent to the member; a suspected one may well be alive."""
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
    """The UUID of its node."""

    def visible_to(self, caller: Caller) -> Member | None:
        """See `Caller.visible`."""
        return self if caller.may_read("node", self.name) else None


@request(Answerer.AGENT, any_datacenter=True, needs=FILTERED)
@frozen
class Members(Request[tuple[Member, ...]]):
    """List the members of the gossip pool, sorted by name."""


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
    """The ID of the agent's cluster, also for a client agent; for a server that of its data."""
    role: str | None = None
    term: int | None = None
    leader: str | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    last_index: int | None = None
    snapshot_index: int | None = None
    peers: Mapping[str, str] = field(factory=dict, hash=False)
    """The servers in the Raft configuration with their addresses; empty where it is unknown."""
    services: int = 0
    """The number of services that are registered with this agent."""
    members: int = 0
    """The number of members that are alive, including this agent."""
    state: str = ""
    """A human-readable description of the agent's current activity."""
    instance: str = ""
    """A random text that is new after each start of the agent."""
    uptime: float = 0.0
    """Seconds since the start of the agent."""
    needs_token: bool = False
    """True if access control is enforced, and denies by default."""


@request(Answerer.AGENT, any_datacenter=True, needs=OPEN)
@frozen
class Info(Request[AgentInfo]):
    """Return a summary of the agent."""


@request(Answerer.AGENT, needs=OPEN)
@frozen
class Ready(Request[str]):
    """Return the reason why the agent is not ready; empty if it is.

    For a server this is the judgement of `quorum.health`. Probes, `Health` and the autopilot all
    use it. Another agent is ready once it knows a server.
    """

    name: str = ""
    """The agent that is meant, because another one may have its address by now; empty: any."""

    def mismatch(self, name: str) -> str:
        """Return why the agent `name` is the wrong one to answer, or "" if it is the right one."""
        return "" if self.name in ("", name) else f"{name} has its address now"


@frozen
class AgentDetails:
    """The result of `InspectAgent`."""

    info: AgentInfo
    member: Member


@request(Answerer.AGENT, needs=need("agent", READ))
@frozen
class InspectAgent(Request[AgentDetails]):
    """Describe the agent.

    Interfaces such as the HTTP API also send this to check the permission for the agent's log and
    statistics.
    """


@request(Answerer.AGENT, any_datacenter=True, needs=need("operator", READ))
@frozen
class InspectCluster(Request[AgentInfo]):
    """Like `Info`, but it needs the permission of an operator.

    Interfaces such as the HTTP API send it to check that permission, before they describe machines,
    Raft or usage.
    """


@request(Answerer.AGENT, repeatable=False, needs=need("agent", WRITE))
@frozen
class Leave(Request[None]):
    """Make the agent leave the cluster and then stop; see `Agent.leave`.

    The result comes after it has left: all others know that it is gone.
    """

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return LEAVE_SECONDS_MAX


@request(Answerer.AGENT, needs=need("operator", WRITE))
@frozen
class ForceLeave(Request[None]):
    """Declare that a failed member has left.

    The leader then deregisters its node, and removes it from the voters if it was a server. A
    `ValueError` if the agent sees the member alive, or does not know it.
    """

    name: str = field(validator=check_name)


@request(Answerer.AGENT, needs=need("agent", WRITE))
@frozen
class JoinGossip(Request[int]):
    """Join the agents at these addresses; the result is the number of agents that answered."""

    addresses: tuple[str, ...]


@request(Answerer.AGENT, needs=need("agent", WRITE))
@frozen
class Reload(Request[tuple[str, ...]]):
    """Read the configuration file again; the result lists what changed, one line for each."""


@request(Answerer.AGENT, needs=need("agent", READ))
@frozen
class Metrics(Request[str]):
    """Return the agent's metrics in Prometheus' text format."""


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
    """Agents that are alive and did not answer."""


def _needs_of_keys(request: ChangeKeyring, _node: object) -> tuple[Need, ...]:
    return (Need("keyring", READ if request.action is KeyAction.LIST else WRITE),)


@request(Answerer.AGENT, any_datacenter=True, needs=_needs_of_keys)
@frozen
class ChangeKeyring(Request[KeysReport]):
    """Change the gossip encryption keys of all agents, and report which agent has which key.

    `Unavailable` if some living agents did not make the change; the message names them.
    """

    action: KeyAction = field(default=KeyAction.LIST, validator=instance_of(KeyAction))
    key: bytes = field(default=b"", repr=False)
    """32, 24 or 16 random bytes; empty for `LIST`."""
    wan: bool = field(default=False, validator=instance_of(bool))
    """Change the keys of the WAN gossip pool instead of those of this data centre."""
    force: bool = field(default=False, validator=instance_of(bool))
    """Change the keys although this locks out nodes that gossip does not reach now."""

    @property
    def may_lock_out(self) -> bool:
        """True if the request is refused while gossip does not reach all nodes."""
        return not self.force and self.action not in (KeyAction.LIST, KeyAction.INSTALL)


def refuse_lockout(unreachable: Iterable[str]) -> None:
    """Raise `Unavailable` if there are nodes that may come back, and would miss a change."""
    if missing := sorted(unreachable):
        raise Unavailable(
            f"gossip does not reach {', '.join(missing)}: they would be locked out, so no "
            f"key was changed. Wait until `catalog members` shows them alive, or use --force "
            f"(HTTP: ?force) and set `encrypt` to the new key on those nodes"
        )
