"""Leases: proof of leadership by clocks instead of messages (thesis 6.4.1).

A follower that answers AppendEntries promises to vote for no other server until an election timeout
has passed since it received the message. The follower's reply says when that promise ends at the
earliest, by the leader's clock. To be safe, the follower counts from the time at which the leader
sent the message, and shortens the timeout by as much as the two clocks may differ in speed
(`Config.lease_drift`). While the promises of a majority last, no other server can be elected, so
the leader may answer reads by itself.

A follower keeps its promise in every term (`election.on_request_vote`). It makes one exception: it
votes for the server to which its leader transfers leadership. TimeoutNow and the requests for votes
that follow from it may be delayed for any time. So a leader that has sent TimeoutNow uses no lease
any more in its term, even if the transfer fails.
"""

from __future__ import annotations

from math import inf

from quorum.core.majority import reached
from quorum.core.messages import AppendEntries
from quorum.core.state import State


def promise(state: State, message: AppendEntries) -> float:
    """Return the time, on the leader's clock, until which this follower grants no vote."""
    drift = state.config.lease_drift
    if drift is None:
        return -inf
    return message.sent + state.config.election_timeout / (1 + drift)


def lease_end(state: State) -> float:
    """Return the time until which no other server can be elected; minus infinity if unknown.

    Leaders only. Before the first commit of its term a leader may not know what is committed, so
    its lease is of no use.
    """
    has_leases = state.config.lease_drift is not None
    if not has_leases or state.timeout_now_sent or state.commit < state.term_start:
        return -inf
    promises = {name: peer.promise for name, peer in state.peers.items() if peer.counts}
    promises[state.id] = inf
    return reached(state.log.members, promises, -inf)


def holds_lease(state: State) -> bool:
    """Return whether this leader may answer reads without a round of messages."""
    return state.now < lease_end(state)


def confirmed_round(state: State) -> int:
    """Return the newest round that a majority has answered; -1: none. The leader counts itself."""
    acked = {state.id: state.round}
    for name, peer in state.peers.items():
        if peer.counts:
            acked[name] = peer.acked
    return reached(state.log.members, acked, -1)
