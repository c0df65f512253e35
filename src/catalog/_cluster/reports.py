"""Operator reports on the Raft configuration and server health."""

from __future__ import annotations

from attrs import frozen


@frozen
class Peer:
    """A server in the Raft configuration."""

    name: str
    address: str
    """The server's `host:port`, or empty if gossip does not know it."""
    voter: bool
    leader: bool


@frozen
class PeersReport:
    """The Raft configuration."""

    index: int
    """The log index of the configuration."""
    peers: tuple[Peer, ...]


@frozen
class ServerHealth:
    """The health of a server, as the leader sees it."""

    name: str
    address: str
    """The server's `host:port`, or empty if gossip does not know it."""
    standing: str
    """The server's gossip state: alive, lost (failed, or without this cluster's data), left or
    unknown."""
    leader: bool
    voter: bool
    learner: bool
    healthy: bool
    """True if the server is ready, or is a learner that only awaits promotion."""
    stable: float
    """Seconds since `healthy` last changed."""
    contact: float | None
    """Seconds since the server last responded to the leader, or `None` if it never has."""
    last_index: int | None
    """The highest index at which the server's log is known to match the leader's."""
    term: int | None
    """The leader's term, if the server has responded during that term."""
    problem: str = ""
    """Why the server is unhealthy."""


@frozen
class HealthReport:
    """The health of all servers."""

    healthy: bool
    """True if all servers in the Raft configuration are healthy, and none is `conflicting`."""
    failure_tolerance: int
    """The number of healthy voters that can fail without losing quorum; negative if quorum is
    already lost."""
    tolerance_expected: int
    """The failure tolerance that the cluster would have if all of its servers, and at least
    `voters_min`, were healthy voters.

    Two servers tolerate no failure, but are given 1 here, so that they always fall short.
    """
    servers: tuple[ServerHealth, ...]
    conflicting: tuple[str, ...] = ()
    """The live servers in this gossip pool that belong to another Raft cluster."""
