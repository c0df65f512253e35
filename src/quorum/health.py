"""Readiness checks for load balancers, orchestrators and operators.

Any web framework can serve the two usual endpoints::

    live    Always 200; a blocked event loop simply does not respond. If the server fails, its
            `open_server` block raises: let that error terminate the process. Most web servers keep
            running when their `lifespan` fails; see `docs/raft/errors.md` for what to do.
    ready   readiness = check(server.statistics())
            200 if readiness.ready else 503, with attrs.asdict(readiness) as the body

"Ready" also means that a rolling restart may move on to the next server: this one is up to date,
its disk works, and its vote counts. Only a learner that is not meant to vote is ready without a
vote.

A server that is not ready may just be catching up or waiting for an election. Take it out of the
load balancer, but do not restart it. During quorum loss, no server is ready.
"""

from __future__ import annotations

from attrs import frozen

from quorum._core.messages import Index, NodeId, Term
from quorum._core.raft import Statistics
from quorum.errors import (
    ACCEPT_STATE_ADVICE,
    ROLLOUT_ADVICE,
    SEARCHING,
    TIE_BREAK_ADVICE,
    describe_loss,
)

__all__ = ["NO_VOTE", "Readiness", "check", "describe_loss"]

BEHIND_MAX = 1_000
"""Entries that a server may lack and still be ready. A busy server may lack more, as long as it
applies each entry within about an election timeout of its commit."""
NO_VOTE = "its vote does not count yet"
"""The `Readiness.why` of a server that has caught up but cannot vote yet."""
NOT_COMPARED = "its state has not been compared with that of the other servers yet"
"""The `Readiness.why` of a server that is waiting only for its state to be compared."""


@frozen
class Readiness:
    """The result of a readiness check."""

    ready: bool
    why: str
    """Why the server is not ready; empty if it is ready."""
    server: NodeId
    role: str
    leader: NodeId | None
    term: Term
    applied: Index
    behind: int
    """The number of committed entries not yet applied to the local state machine."""
    difference: str = ""
    """The same as `divergence`. The field has this name because it is a key of the JSON body."""

    @property
    def divergence(self) -> str:
        """How the state has diverged from other servers; empty if no divergence is known."""
        return self.difference


def check(statistics: Statistics) -> Readiness:
    """Check that a server has a leader, a vote and a working disk, and is nearly caught up."""
    behind = statistics.cluster_commit - statistics.applied
    return Readiness(
        ready=not (reason := _not_ready_reason(statistics, behind)),
        why=reason,
        server=statistics.name,
        role=statistics.role.value,
        leader=statistics.leader,
        term=statistics.term,
        applied=statistics.applied,
        behind=behind,
        difference=str(statistics.divergence or ""),
    )


def _not_ready_reason(statistics: Statistics, behind: int) -> str:
    if statistics.removed:
        return "this server was removed from the cluster"
    if statistics.stalled:
        return "the disk has stalled: a write is under way for longer than disk_grace"
    if statistics.divergence is not None and not statistics.divergence.is_decided:
        return f"{statistics.divergence}. {TIE_BREAK_ADVICE}"
    if statistics.divergence is not None:
        return f"{statistics.divergence}. {ROLLOUT_ADVICE}. {ACCEPT_STATE_ADVICE}"
    if statistics.needs_state:
        return "this code cannot compute the state from the log, so it waits for the leader's state"
    if statistics.leader is None:
        return _no_leader_reason(statistics)
    if not statistics.caught_up:
        return "loading the state from a snapshot or the log"
    if behind > BEHIND_MAX and not statistics.keeps_up:
        return f"catching up: {behind} entries behind, {BEHIND_MAX} are allowed"
    members = statistics.members
    is_joining = statistics.promotes_learners or statistics.name in members.joining
    is_observer = statistics.name in members.learners and not is_joining
    if not (statistics.vote_counts or is_observer):
        return NO_VOTE
    return NOT_COMPARED if statistics.awaits_agreement else ""


def _no_leader_reason(statistics: Statistics) -> str:
    if statistics.stopped:
        return "this server has stopped"
    if statistics.lost:
        return describe_loss(statistics.lost)
    if statistics.awaited_cluster:
        return (
            f"this server has no data, and waits for the leader of the cluster with ID "
            f"{statistics.awaited_cluster}. If a majority has lost its data, the survivors say "
            f"so, and one of them needs `quorum recover`"
        )
    if statistics.searching:
        return SEARCHING
    if statistics.silent:
        return f"no leader is known, and there is no answer from {', '.join(statistics.silent)}"
    return "no leader is known: an election is under way"
