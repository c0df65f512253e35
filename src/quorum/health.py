"""Readiness checks for load balancers, orchestrators and operators.

Any web framework can serve the two usual endpoints::

    live    200, always. A blocked event loop answers nothing. A server that cannot go on ends its
            `open_server` block with an error: let that end the process, too. Most web servers go on
            when their `lifespan` fails: `docs/embedding.md` shows what to do.
    ready   readiness = check(server.statistics())
            200 if readiness.ready else 503, with attrs.asdict(readiness) as the body

A server that is not ready may be catching up, or waiting for an election. So take it out of the
load balancer, but do not restart it for that. While a majority is lost, no server is ready.
"""

from __future__ import annotations

from attrs import frozen

from quorum.core.messages import Index, NodeId, Term
from quorum.core.raft import Statistics

__all__ = ["Readiness", "check"]

BEHIND_MAX = 1_000
"""Entries that a server may lack and still be ready: much less than a second of a busy log."""


@frozen
class Readiness:
    """The result of a readiness check."""

    ready: bool
    why: str
    """The reason why it is not ready; empty if it is."""
    server: NodeId
    role: str
    leader: NodeId | None
    term: Term
    applied: Index
    behind: int
    """Committed entries that the state machine here has not applied."""


def check(statistics: Statistics, *, behind_max: int = BEHIND_MAX) -> Readiness:
    """Return whether a server has a leader, and a state that is complete but for a few entries."""
    behind = statistics.cluster_commit - statistics.applied
    return Readiness(
        ready=not (why := _problem(statistics, behind, behind_max)),
        why=why,
        server=statistics.id,
        role=statistics.role.value,
        leader=statistics.leader,
        term=statistics.term,
        applied=statistics.applied,
        behind=behind,
    )


def _problem(statistics: Statistics, behind: int, behind_max: int) -> str:
    if statistics.removed:
        return "this server was removed from the cluster"
    if statistics.leader is None and statistics.silent:
        return f"no leader is known, and there is no answer from {', '.join(statistics.silent)}"
    if statistics.leader is None:
        return "no leader is known: an election is under way"
    if not statistics.caught_up:
        return f"receiving the state: {behind} entries behind"
    if behind > behind_max:
        return f"catching up: {behind} entries behind, {behind_max} are allowed"
    return ""
