"""Identities of clusters and of data directories: whose votes and acknowledgements count.

Raft assumes that a server never forgets its vote or its log. A name does not ensure that: a server
may restart under its name with an empty disk, and a cluster may be bootstrapped again under its
name. So each data directory has a random server ID, each cluster has a cluster ID, and the
configuration holds both. From these rules everything else follows:

1. **Bootstrap.** Servers with empty logs elect their first leader by name, as in the paper. It
   opens its term with a configuration that has the cluster ID and the server IDs of those that
   answer. It appends nothing else before that is committed. So a log that holds more than
   configurations proves that the cluster was founded, and a server never gives such a log up for
   that of another cluster.
2. **Counting.** In a founded cluster a vote, an acknowledgement or a sign of life counts only if it
   comes from the disk that the configuration names for this voter. The number of votes that make a
   majority stays the same.
3. **Another disk under the same name.** When a voter has been silent for an election timeout, and
   another disk answers under its name, the leader changes the configuration twice: first no disk
   counts for this voter, then the new one does. In each step two majorities of the old and of the
   new configuration share a voter whose disk is the same in both. So what was committed is known to
   a majority without the lost disk before the new one counts, and one step never replaces one disk
   by another. The new disk may count before it has caught up: it acknowledges only what it has.
4. **No second bootstrap.** A server with an empty log that hears from a founded cluster takes no
   part in the bootstrap of another one. It waits for the leader to send it the log.
"""

from __future__ import annotations

from hashlib import sha256

from attrs import evolve

from quorum.core.effects import Report
from quorum.core.membership import append_configuration
from quorum.core.messages import ClusterId, Identity, NodeId, ServerId
from quorum.core.progress import Progress
from quorum.core.state import State

CLUSTER_ID_DIGITS = 16
"""Hexadecimal digits of a cluster ID: two of a billion clusters share one with a chance of 3 %."""


def is_from_our_cluster(state: State, sender: Identity) -> bool:
    """Whether to process a message of this sender: not if both clusters are known and differ."""
    ours, theirs = state.identity.cluster_id, sender.cluster_id
    if not theirs or theirs == ours:
        return True
    if not ours:
        state.known_cluster = theirs
    return not ours


def note_cluster(state: State) -> None:
    """Remember which cluster this server belongs to, as soon as its bootstrap was committed."""
    ours, cluster_id = state.identity, state.log.members.cluster_id
    if cluster_id and not ours.cluster_id and state.is_founded:
        state.identity = Identity(ours.server_id, cluster_id)


def found(state: State) -> None:
    """Append the configuration with all IDs, as the first leader of a cluster (rule 1).

    It waits for the IDs of all voters, for an election timeout at most: then those of a majority
    will do, and the others are added when they answer.
    """
    log, members = state.log, state.log.members
    state.founding = state.commit < state.term_start
    if not state.founding:
        state.leader = state.id
    if log.last_index >= state.term_start:
        return  # it was appended before
    known = {name: peer.server_id for name, peer in state.peers.items() if peer.server_id}
    ids = {name: known[name] for name in members.voters if name in known}
    ids[state.id] = state.identity.server_id
    missing = len(members.voters) - len(ids)
    waited = state.now - state.clock_origin >= state.config.election_timeout
    if not members.cluster_id and missing and not (waited and len(ids) > missing):
        return
    if not members.cluster_id:
        members = evolve(members, cluster_id=_new_cluster_id(state, ids), server_ids=ids.items())
        text = f"founds the cluster with ID {members.cluster_id}: {', '.join(members.voters)}"
        state.out.append(Report("founded", text, warning=False))
    append_configuration(state, members)


def _new_cluster_id(state: State, ids: dict[NodeId, ServerId]) -> ClusterId:
    """Derive an ID from the random IDs of the founding servers, and from the term."""
    text = " ".join((str(state.term), *sorted(ids.values())))
    return sha256(text.encode()).hexdigest()[:CLUSTER_ID_DIGITS]


def recognize(state: State, name: NodeId, peer: Progress, server_id: ServerId) -> bool:
    """Whether an answer comes from the disk that this leader replicates to (rule 3).

    If that disk has been silent for an election timeout, the leader turns to the one that answers
    now, and finds out anew what it has. Until then the other one is ignored.
    """
    if peer.server_id == server_id:
        return True
    if not peer.server_id:
        peer.server_id = server_id
        peer.counts = state.log.members.counts(name, server_id)
        state.disks_changed = True
        return True
    if state.now - peer.contact < state.config.election_timeout:
        return False
    text = (
        f"finds {name} with another data directory: its server ID was {peer.server_id}, and is "
        f"{server_id} now. It receives the whole state again"
    )
    state.out.append(Report("disk_replaced", text))
    state.peers[name] = Progress(
        next=state.log.last_index + 1,
        since=state.round,
        contact=state.now,
        server_id=server_id,
        counts=state.log.members.counts(name, server_id),
    )
    state.disks_changed = True
    return False


def update_server_ids(state: State) -> None:
    """Have the configuration name the disks that answer, one step at a time (rule 3).

    A step needs the one before to be committed. The exceptions are voters that a joint
    configuration adds: it cannot be committed before their disks are known, and the majority of the
    old voters, which it needs as well, guards against two leaders that name different ones.
    """
    members = state.log.members
    if not members.cluster_id or state.transfer is not None:
        return
    settled = state.commit >= max(state.term_start, state.log.members_index)
    ids = dict(members.server_ids)
    state.disks_changed = False
    for name, peer in state.peers.items():
        known = ids.get(name, "")
        if peer.server_id in (known, "") or not members.is_voter(name):
            continue
        if settled and known:
            del ids[name]
        elif not known and (settled or name not in (members.outgoing or members.voters)):
            ids[name] = peer.server_id
        state.disks_changed = True
    if ids != dict(members.server_ids):
        append_configuration(state, evolve(members, server_ids=ids.items()))
