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
"""

from __future__ import annotations

from quorum._core.majority import won
from quorum._core.messages import CommitOffer
from quorum._core.progress import Mode, Progress
from quorum._core.state import State

OFFERS_VERSION = 9
"""The protocol version that added `CommitOffer`."""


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
            and peer.protocol_version >= OFFERS_VERSION
            and won(members, {state.id: True, name: peer.counts_for_quorum})
        ):
            peer.offered = index
            state.offered = max(state.offered, index)
            state.send(name, CommitOffer(state.term, index, peer.server_id))


def _is_worth_offering(state: State, peer: Progress) -> bool:
    """Return False on a busy leader (see `thrift`), unless a caller at the follower is waiting."""
    is_awaited = peer.awaited_index > max(state.commit, peer.offered)
    return (is_awaited or not state.thrift.deferred) and peer.mode is Mode.REPLICATE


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
