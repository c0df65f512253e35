"""Commit offers: a follower that is a majority with the leader commits without asking it.

An entry is committed once a majority has stored it in the entry's own term (§5.4.2), whether or not
the leader knows that yet. Among three voters, the leader and one follower are such a majority. So
after its own sync the leader sends a `CommitOffer`, and the follower commits after its sync. A
write at a follower then takes one round trip instead of two. There are five rules:

1. **The leader offers only entries that are durable on its disk.**
2. **It offers them only to a disk that is a majority with its own** (`identity`, rules 2 and 6),
   and only when it has committed its configuration and an entry of its term.
3. **The follower commits only entries that match the leader's and are durable on its disk,** and
   only in the term of the offer.
4. **The leader assumes that every offer is accepted.** Its commit index no longer covers all
   acknowledged writes, so reads and repairs use `State.commit_bound`.
5. **A cluster with read leases makes no offers,** because a commit must wait for their holders.

So every later leader has the entry. Suppose that one lacks it, and take the first. That leader has
our committed configuration (2), and no newer one, because those follow the entry in the log. So it
needs the vote of one of the two disks (2). Both had the entry before they left this term (1, 3),
and refuse a candidate without it (§5.4.1).

- **Configurations** are never offered (2), so only a leader completes a membership change.
- **Enabling leases** is such a change. It follows all offers in the log, and the leader commits it
  before it grants a lease.
- **A transfer** needs no exception: the successor is elected like any other leader.
- **An offer replaces the notice of the commit.** If it is lost, the follower learns of the commit
  from the next AppendEntries.

Offers have a price: reads wait for them, and the follower applies the entry while the leader is
still answering, which delays that answer if they share processors. So a follower gets one only if a
caller or a watch is waiting there. Each `ReadIndex` tells the leader about the follower's watches,
in the field `wants_lease`, which rule 5 leaves free.

`tests/specification/raft.pml` models these rules. Change it whenever you change them.
"""

from __future__ import annotations

from quorum._core.majority import won
from quorum._core.messages import CommitOffer, NodeId, ReadIndex
from quorum._core.progress import Mode, Progress
from quorum._core.state import State


def send(state: State) -> None:
    """On the leader: offer each follower the entries that only need its sync (rules 1, 2 and 5).

    Reads wait for offered entries, so those that a follower has not been sent yet are left out.
    """
    members = state.log.members
    if members.read_lease or not state.is_config_committed:
        return
    for name, peer in state.peers.items():
        index = min(state.gate.durable, peer.next - 1)
        if (
            index > max(state.commit, peer.offered)
            and _is_worth_offering(state, peer)
            and won(members, {state.id: True, name: peer.counts_for_quorum})
        ):
            peer.offered = index
            state.offered = max(state.offered, index)
            state.send(name, CommitOffer(state.term, index, peer.server_id))


def _is_worth_offering(state: State, peer: Progress) -> bool:
    """Return whether anybody waits at the follower. A busy leader (`thrift`) ignores watches."""
    is_awaited = peer.awaited_index > max(state.commit, peer.offered)
    is_watched = peer.has_watches and not state.thrift.deferred
    return (is_awaited or is_watched) and peer.mode is Mode.REPLICATE


def note_watches(state: State, follower: NodeId, request: ReadIndex) -> None:
    """On the leader: learn from a follower's read whether watches are waiting there."""
    if (peer := state.peers.get(follower)) is not None:
        peer.has_watches = request.wants_lease


def on_commit_offer(state: State, offer: CommitOffer) -> None:
    """On a follower: keep an offer for this disk (rule 2). It may have overtaken its entries."""
    if offer.server_id == state.identity.server_id:
        state.received_offer = max(state.received_offer, (offer.term, offer.index))


def commit_if_durable(state: State) -> None:
    """On a follower: commit the offered entries that are durable here (rule 3).

    If the last offered entry has the leader's term in our log, the logs match up to it (§5.3).
    """
    term, offered = state.received_offer
    index = min(offered, state.gate.durable)
    if index > state.commit and term == state.term and state.log.term_at(offered) == term:
        state.commit = index
        state.leader_commit = max(state.leader_commit, index)  # `readiness` compares the two
