"""Thrifty rounds: a busy leader sends each round to a majority, and to the others in batches.

A commit (§5.3) and a read (thesis 6.4) need the replies of a majority only. When rounds follow each
other quickly, the leader therefore defers the followers that it does not need. They receive what
they missed in one message after `Config.commit_delay`. Then the leader chooses again, so a
follower that fails or slows down delays requests by about that time. The name is from "There Is
More Consensus in Egalitarian Parliaments" (Moraru et al., SOSP 2013).

Safety does not depend on this module: to Raft a deferred message is a slow message.
"""

from __future__ import annotations

from quorum.core.messages import NodeId
from quorum.core.state import State


def begin_round(state: State, *, to_all: bool) -> None:
    """Decide which followers this round leaves out (`state.deferred`), and until when."""
    config = state.config
    is_quick = state.now - state.round_began < config.commit_delay
    state.quick_rounds = state.quick_rounds + 1 if is_quick else 0
    state.round_began = state.now
    if to_all:
        state.deferred = ()
    elif not state.deferred and state.quick_rounds >= config.thrifty_after:
        state.deferred = _not_needed(state)
        if state.deferred:
            state.commit_notice = min(state.commit_notice, state.now + config.commit_delay)


def serve_all(state: State) -> None:
    """Stop deferring, because a follower has callers that wait for entries and commits."""
    state.quick_rounds = 0
    if state.deferred:
        state.commit_notice = state.now


def _not_needed(state: State) -> tuple[NodeId, ...]:
    """Return all followers but the most advanced ones that form a majority with the leader."""
    members, peers = state.log.members, state.peers
    if members.joint or state.id not in members.voters:
        return ()
    voters = [name for name, peer in peers.items() if peer.counts and name in members.voters]
    voters.sort(key=lambda name: (peers[name].match, peers[name].acked), reverse=True)
    needed = voters[: len(members.voters) // 2]
    return tuple(name for name in peers if name not in needed)
