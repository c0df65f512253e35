"""The reports for operators about the servers: the Raft configuration, and their health."""

from __future__ import annotations

from attrs import frozen


@frozen
class Peer:
    """A server in the Raft configuration."""

    name: str
    address: str
    """`host:port`; empty: gossip does not know the server."""
    voter: bool
    leader: bool


@frozen
class PeersReport:
    """The Raft configuration."""

    index: int
    """The index of its log entry."""
    peers: tuple[Peer, ...]


@frozen
class ServerHealth:
    """The health of a server, as the leader sees it."""

    name: str
    address: str
    """`host:port`; empty: gossip does not know the server."""
    standing: str
    """Its gossip state: alive, lost (failed, or without this cluster's data), left or unknown."""
    leader: bool
    voter: bool
    learner: bool
    healthy: bool
    """True if it is ready, or a learner that lacks only its vote."""
    stable: float
    """Seconds since `healthy` last changed."""
    contact: float | None
    """Seconds since the server last answered the leader; `None`: it never did."""
    last_index: int | None
    """The last log entry at which the server's log is known to equal the leader's."""
    term: int | None
    """The leader's term if the server has answered in it."""
    problem: str = ""
    """The reason why it is not healthy."""


@frozen
class HealthReport:
    """The health of all servers."""

    healthy: bool
    """True if all servers in the Raft configuration are healthy, and none is `conflicting`."""
    failure_tolerance: int
    """The number of healthy voters that can fail before the majority is lost; negative if it is
    already lost."""
    tolerance_expected: int
    """The failure tolerance that the cluster should reach: with all its servers as healthy voters,
    and with at least `voters_min` of them.

    Two servers tolerate no failure, but are given 1 here, so that they always fall short.
    """
    servers: tuple[ServerHealth, ...]
    conflicting: tuple[str, ...] = ()
    """The live servers in this gossip pool that belong to another Raft cluster."""
