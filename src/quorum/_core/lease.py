"""Read leases: after a confirmed read, a server reads without messages for a short time.

A lease is measured from when that read began. The leader and any follower or learner can hold one.
Only reads with `lease=True` use it. There are five rules:

1. **A new leader commits nothing for the length of a lease.**
2. **A leader commits only entries that all holders have acknowledged,** until their leases expire.
3. **A follower gets no lease while it lacks an entry that a majority has stored.**
4. **A holder reads only when it has applied everything it has acknowledged** or, as the leader,
   committed.
5. **The length is in the log,** as `Members.read_lease`. A leader grants only a committed length,
   and appends another one only when all leases have expired.

So a read under a lease sees every committed entry. The holder had acknowledged those that were
committed before the grant (3) and those that its leader has committed since (2), and it has applied
them (4). No newer leader has committed any: the confirmed read proves that none was elected before
the lease began (see `reads`), so each of them still waits (1). It waits long enough, because it has
the committed length in its log, and no shorter one follows there while the lease lasts (5).

- **Clocks** need not agree, but none may run more than `CLOCK_RATIO_MAX` times as fast as another.
  Otherwise a read can be stale. No clock can lose a commit, because leases only delay commits, and
  elections ignore them. If a machine may be suspended, give the core a clock that counts that time,
  such as `CLOCK_BOOTTIME`.
- **Restarts and transfers** need no special handling, and nothing is persisted. A holder that
  restarts has no lease. A leader that restarts has forgotten the holders, but can lead only in a
  new term, where rule 1 holds. This applies even to a sole voter, whose learners may hold leases.
- **A holder is a disk,** not a name (`identity`, rule 2). If it is removed, or another disk takes
  its name, it acknowledges nothing more, so commits wait until its lease expires.
- **A holder that fails** delays commits once, because rule 3 denies it the next lease.
- **A snapshot** from the leader raises the commit index, so rule 4 waits until it is restored.
- **A recovered cluster** is a new one. Its leader re-enables leases.

Rule 1 resembles LeaseGuard (Davis et al., 2025), and rules 2 to 4 resemble "Paxos Quorum Leases"
(Moraru et al., SoCC 2014). The lease of thesis 6.4.1 would help only the leader.
"""

from __future__ import annotations

from math import inf

from attrs import evolve

from quorum._core.membership import append_configuration
from quorum._core.messages import Index, NodeId, ServerId
from quorum._core.state import State

CLOCK_RATIO_MAX = 1.25
"""A leader waits this multiple of the lease duration, because the holder's clock may be slower."""

UNKNOWN_HOLDERS = ("", "")
"""Stands for the holders of older terms in `State.lease_holders`. It acknowledges nothing."""


# The leader.


def await_older_leases(state: State) -> None:
    """Rule 1: on election, assume that some server has just received a lease."""
    if length := state.log.members.read_lease:
        state.lease_holders[UNKNOWN_HOLDERS] = state.now + CLOCK_RATIO_MAX * length


def committable(state: State, index: Index) -> Index:
    """Rule 2: return how far the leader may commit, if a majority has the entries up to `index`."""
    for name, server_id in state.lease_holders:
        match = _acknowledged_index(state, name, server_id)
        state.note_awaited(name, match)  # it cannot use its lease until it learns of the commit
        index = min(index, match)
    return index


def grant(state: State, name: NodeId, server_id: ServerId) -> float:
    """Rule 3: grant a lease to a follower whose read is confirmed. Return its length, or 0."""
    length = grantable_length(state)
    if not length or _acknowledged_index(state, name, server_id) < max(
        state.commit, state.majority_match()
    ):
        return 0.0
    state.lease_holders[name, server_id] = state.now + CLOCK_RATIO_MAX * length
    return length


def expire(state: State) -> None:
    """Forget the holders whose leases have expired."""
    state.lease_holders = {
        holder: end for holder, end in state.lease_holders.items() if end > state.now
    }


def _acknowledged_index(state: State, name: NodeId, server_id: ServerId) -> Index:
    peer = state.peers.get(name)
    return peer.match if peer is not None and peer.server_id == server_id else 0


# The holder.


def acquire(state: State, started_at: float, length: float) -> None:
    """Acquire the lease, if any, granted with a read that began at `started_at`."""
    if length:
        state.lease = max(state.lease, (state.term, started_at + length))


def lease_end(state: State) -> float:
    """Return the time until which no server's commit index exceeds ours; -inf if unknown.

    This is the first half of rule 4. A follower may have acknowledged all its durable entries.
    """
    term, end = state.lease
    if term != state.term or state.leader is None:
        return -inf
    return end if state.is_leader or state.commit >= state.gate.durable else -inf


def readable_until(state: State) -> float:
    """Rule 4: return the time until which the state machine can be read directly, or -inf."""
    is_current = state.applied >= state.commit and not (state.diverged or state.comparison.is_tied)
    return lease_end(state) if is_current else -inf


# The length.


def grantable_length(state: State) -> float:
    """Rule 5: return the length of new leases. It is 0 while the configuration is changing."""
    length = state.log.members.read_lease
    return (
        length
        if length and state.is_config_committed and length == _shortest_lease_length(state)
        else 0.0
    )


def update_length(state: State) -> None:
    """Rule 5: on the leader, append the length that the members want, once no lease is left."""
    members = state.log.members
    wanted = _shortest_lease_length(state)
    _, own_end = state.lease
    if wanted == members.read_lease or state.lease_holders or state.now < own_end:
        return
    if state.is_config_committed and not members.joint and not state.is_transferring:
        append_configuration(state, evolve(members, read_lease=wanted))


def _shortest_lease_length(state: State) -> float:
    """Return the shortest `Config.read_lease` of all members.

    A member that has not answered this leader counts with the present length.
    """
    current_length = state.log.members.read_lease
    peer_lengths = [
        current_length if it.read_lease is None else it.read_lease for it in state.peers.values()
    ]
    return float(min([state.config.read_lease or 0.0, *peer_lengths]))
