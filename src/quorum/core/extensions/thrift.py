"""Thrifty rounds: a busy leader sends each round to a majority, and to the others in batches.

A commit (§5.3) and a read (thesis 6.4) need the replies of a majority only. When rounds follow each
other quickly, the leader therefore defers the followers that it does not need. They receive what
they missed in one message when no round has begun for `Config.commit_delay`, and at the latest
after `DELAYS_MAX` times as long. Then the leader chooses again, so a follower that fails or slows
down delays requests by about that time. While there are only reads, all confirmed promptly, the
deferred followers miss nothing, and receive only the usual heartbeats. The name is from "There Is
More Consensus in Egalitarian Parliaments" (Moraru et al., SOSP 2013).

Safety does not depend on this module: to Raft a deferred message is a slow message.
"""

from __future__ import annotations

from quorum.core.messages import NodeId
from quorum.core.state import State

DELAYS_MAX = 4
"""The longest deferral, as a multiple of `Config.commit_delay`."""

PROMPT = 0.1
"""After a round that took at most this part of `Config.commit_delay`, choosing again cannot pay."""


def begin_round(state: State, *, to_all: bool) -> None:
    """Decide which followers this round leaves out (`state.deferred`), and until when."""
    config, now = state.config, state.now
    is_quick = now - state.round_began < config.commit_delay
    if is_quick:
        state.quick_rounds += 1
    else:  # one slow sync does not end a long series
        state.quick_rounds = min(state.quick_rounds // 2, 2 * config.tuning.thrifty_after)
    if to_all:
        state.deferred = ()
    elif state.deferred:
        if now + config.commit_delay > state.deferred_until and _batch_is_useless(state):
            state.deferred_until = now + DELAYS_MAX * config.commit_delay
        if now + config.commit_delay <= state.deferred_until:
            state.commit_notice = now + config.commit_delay
    elif is_quick and state.quick_rounds >= config.tuning.thrifty_after:
        state.deferred = _not_needed(state)
        if state.deferred:
            state.deferred_until = now + DELAYS_MAX * config.commit_delay
            state.commit_notice = min(state.commit_notice, now + config.commit_delay)
    state.round_began = now


def serve_all(state: State) -> None:
    """Stop deferring, because a follower has callers that wait for entries and commits."""
    state.quick_rounds = 0
    if state.deferred:
        state.commit_notice = state.now


def _batch_is_useless(state: State) -> bool:
    """Return whether reads are confirmed promptly, and no follower lacks an entry or commit."""
    if len(state.reads) != 1 or state.now - state.round_began > PROMPT * state.config.commit_delay:
        return False
    return all(peer.match == peer.commit == state.log.last_index for peer in state.peers.values())


def _not_needed(state: State) -> tuple[NodeId, ...]:
    """Return all followers but the most advanced ones that form a majority with the leader.

    A follower that is catching up is not deferred: it would receive only one window per batch.
    """
    members, peers = state.log.members, state.peers
    if members.joint or state.id not in members.voters:
        return ()
    voters = [name for name, peer in peers.items() if peer.counts and name in members.voters]
    voters.sort(key=lambda name: (peers[name].match, peers[name].acked), reverse=True)
    needed = voters[: len(members.voters) // 2]
    return tuple(name for name in peers if name not in needed and peers[name].next > state.commit)
