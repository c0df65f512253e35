"""The metadata that agents send by gossip.

Each member publishes a small map of strings: its role, its data centre, its cluster ID, the user's
own metadata, and for servers the data that `catalog._cluster.bootstrap` needs. The gossip address
serves all protocols, because they share one port. A member, its node and its Raft server share one
name.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Self

from attrs import field, frozen

import rumor
from catalog._cluster.agent_info import Member, MemberHealth, Role
from catalog.errors import ProtocolError
from quorumkit._net.addresses import Address, format_address
from rumor.wire import encode_meta

REGISTRY: Final = "registry"
OBJECT: Final = "object"
"""The kinds of servers: those of `open_catalog`, and those of `open_replica`. They never mix."""

USER_PREFIX = "+"
"""The prefix of the keys of the user's metadata, which distinguishes them from the others."""

MEMBER_HEALTH = {
    rumor.Health.ALIVE: MemberHealth.ALIVE,
    rumor.Health.SUSPECT: MemberHealth.SUSPECT,
    rumor.Health.DEAD: MemberHealth.FAILED,
    rumor.Health.LEFT: MemberHealth.LEFT,
}


@frozen
class AgentMetadata:
    """The metadata of an agent."""

    role: Role
    datacenter: str
    meta: Mapping[str, str] = field(factory=dict, hash=False)
    bootstrap_expect: int = 0
    """The server's setting `bootstrap_expect`."""
    cluster_id: str = ""
    """Raft's ID of the agent's cluster; empty if unknown.

    A server publishes the ID of its own data.
    """
    voters_digest: str = ""
    """The set of initial voters that the server proposes or has locked; empty: there is none."""
    in_raft: bool = False
    """True if the server takes part in Raft."""
    wan: str = ""
    """`host:port` at which servers of other data centres reach this one; empty if they cannot."""
    node_id: str = ""
    """The UUID of its node."""
    kind: str = REGISTRY
    """The kind of the server: `REGISTRY` or `OBJECT`."""
    access_control: bool = False
    """True if the cluster has access control. Until a server knows, its settings decide."""
    version: str = ""
    """The agent's version of quorumkit; empty if `meta` leaves no room for it."""

    def to_meta(self) -> dict[str, str]:
        """Return the map that gossip sends. It includes `version` only if there is room."""
        meta = {"role": self.role.value, "dc": self.datacenter}
        if self.node_id:
            meta["id"] = self.node_id
        if self.cluster_id:
            meta["raft"] = self.cluster_id
        if self.role is Role.SERVER:
            meta["expect"] = str(self.bootstrap_expect)
            meta["vote"] = self.voters_digest
            if self.in_raft:
                meta["agreed"] = "1"
            if self.wan:
                meta["wan"] = self.wan
            meta["kind"] = self.kind
        if self.access_control:
            meta["acl"] = "1"
        meta |= {USER_PREFIX + key: text for key, text in self.meta.items()}
        # The version is optional, so that settings that fit in 0.11 do not prevent an upgrade.
        with_version = dict(meta)
        if self.version:
            with_version["v"] = self.version
        return with_version if _fits_in_gossip(with_version) else meta

    @classmethod
    def from_meta(cls, meta: Mapping[str, str]) -> Self:
        """Return the metadata in a map from gossip.

        Raises:
            ProtocolError: the member is not a catalog agent.

        """
        try:
            return cls(
                role=Role(meta["role"]),
                datacenter=meta["dc"],
                meta={
                    key.removeprefix(USER_PREFIX): text
                    for key, text in meta.items()
                    if key.startswith(USER_PREFIX)
                },
                bootstrap_expect=int(meta.get("expect", "0")),
                cluster_id=meta.get("raft", ""),
                voters_digest=meta.get("vote", ""),
                in_raft=meta.get("agreed") == "1",
                wan=meta.get("wan", ""),
                node_id=meta.get("id", ""),
                kind=meta.get("kind", REGISTRY),
                access_control=meta.get("acl") == "1",
                version=meta.get("v", ""),
            )
        except (KeyError, ValueError) as error:
            raise ProtocolError(
                f"its metadata is not from a catalog agent: {error!r:.200}"
            ) from error


def _fits_in_gossip(meta: dict[str, str]) -> bool:
    """Return whether metadata is within gossip's size limit."""
    try:
        encode_meta(meta)
    except rumor.TooLarge:
        return False
    return True


def describe_kinds(name: str, kind: str, other: str, other_kind: str) -> str:
    """Explain why two servers of different kinds cannot be in one cluster."""
    return (
        f"{name} replicates the kind {kind!r}, and {other} the kind {other_kind!r}: start all "
        f"servers with the same class, or give their clusters different names"
    )


def describe_unprotected(name: str, other: str) -> str:
    """Explain why the server `name`, which has no access control, may not join `other`."""
    return (
        f"{name} has no access control, unlike {other}, so it would accept any request: start "
        f"it with the same `acl` settings"
    )


@frozen
class KnownAgent:
    """A member of the gossip pool, with its health and its metadata."""

    name: str
    address: Address
    health: MemberHealth
    metadata: AgentMetadata

    @property
    def alive(self) -> bool:
        """True if requests may be sent to the agent, which includes a suspected one."""
        return self.health.alive

    @property
    def server(self) -> bool:
        """True for servers."""
        return self.metadata.role is Role.SERVER

    def to_member(self) -> Member:
        """Convert this agent to a public `Member`."""
        return Member(
            name=self.name,
            address=format_address(self.address),
            role=self.metadata.role,
            datacenter=self.metadata.datacenter,
            health=self.health,
            meta=self.metadata.meta,
            node_id=self.metadata.node_id,
        )
