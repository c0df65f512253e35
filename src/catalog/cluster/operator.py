"""Requests about the servers: Raft configuration, leadership, autopilot."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

from catalog.config.autopilot import ActiveAutopilotConfig
from catalog.limits import check_name
from catalog.needs import OPEN, READ, WRITE, need
from catalog.rpc.request import Answerer, Consistency, Request, request


@request(Answerer.LEADER, any_datacenter=False, from_servers=True, needs=OPEN)
@frozen
class AddServer(Request[None]):
    """Ask whether a server with an empty log may take part in Raft; sent by the server itself.

    `ValueError` if it lacks a feature that the cluster uses, or the leader's access control.
    """

    name: str = field(validator=check_name)
    features: Mapping[str, int] = field(factory=dict, hash=False)
    """The server's features, each with the highest version that it supports."""
    access_control: bool = False
    """True if the server checks tokens."""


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


@request(needs=OPEN)
@frozen
class Peers(Request[PeersReport]):
    """Return the Raft configuration."""

    consistency: Consistency = Consistency.DEFAULT


@request(Answerer.LEADER, repeatable=False, needs=need("operator", WRITE))
@frozen
class RemovePeer(Request[int]):
    """Remove a server from the Raft configuration; the result is the new configuration's index.

    Stop the server first: one that still runs asks to join again, and is admitted.
    """

    name: str = field(validator=check_name)


@request(Answerer.LEADER, repeatable=False, needs=need("operator", WRITE))
@frozen
class TransferLeadership(Request[str]):
    """Transfer leadership to another voter; the result is its name."""

    to: str | None = None
    """`None`: the healthy voter with the longest log."""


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
    """True if it is `Ready`, or a learner that lacks only its vote."""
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


@request(Answerer.LEADER, needs=need("operator", READ))
@frozen
class Health(Request[HealthReport]):
    """Return the health of all servers, as the leader sees it.

    `STALE`: without a leader any server answers, and says what each one lacks.
    """

    consistency: Consistency = Consistency.DEFAULT


@request(Answerer.LEADER, needs=need("operator", READ))
@frozen
class GetAutopilotConfig(Request[ActiveAutopilotConfig]):
    """Return the configuration that the leader applies; `SetAutopilotConfig` changes it."""
