"""Membership changes by joint consensus (§6).

A configuration takes effect as soon as it is in the log, and is derived from the log
(`Log.members`). So truncating the log restores the previous configuration, and installing a
snapshot activates the snapshot's. A change of voters goes through C_old,new, in which every
decision needs both majorities; once C_old,new is committed, the leader at that time appends C_new.
A leader that is not in C_new leads until C_new is committed, not counting itself, then steps down.

A change starts only after the previous one has completed and the leader has committed an entry in
its own term (the 2015 correction to the thesis). Two leaders can therefore never hold
configurations with disjoint majorities.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from sys import float_info
from typing import TypeAlias

from attrs import evolve

from quorum._core import forwarding
from quorum._core.effects import Admit, Refusal
from quorum._core.events import MembersProposed
from quorum._core.extensions import versions
from quorum._core.messages import (
    ID_LENGTH_MAX,
    MEMBERS_BYTES_MAX,
    Index,
    Kind,
    Members,
    NodeId,
    RequestVote,
    ServerId,
)
from quorum._core.progress import Progress
from quorum._core.state import State

Pair: TypeAlias = tuple[NodeId, str]


def on_members_proposed(state: State, event: MembersProposed) -> None:
    """Start a membership change, or refuse it."""
    log = state.log
    if state.leader != state.id:
        payload = event.members.to_bytes()
        forwarding.forward_change(state, event.tag, Kind.MEMBERS, payload, event.expected)
    elif state.transfer is not None:
        state.refuse(event.tag, Refusal.TRANSFERRING)
    elif event.expected is not None and event.expected != log.members_index:
        state.refuse(event.tag, Refusal.CONFLICT)
    elif log.members.joint or not state.is_config_committed:
        state.refuse(event.tag, Refusal.CHANGE_PENDING)
    elif not event.members.voters:
        state.refuse(event.tag, Refusal.UNFIT)
    elif outdated := _outdated_learners(state, event.members.voters):
        state.refuse(event.tag, Refusal.TOO_OLD, outdated)
    elif not _has_reachable_majority(state, event.members.voters):
        is_early = _has_reachable_majority(state, event.members.voters, grace=True)
        state.refuse(event.tag, Refusal.TOO_EARLY if is_early else Refusal.NO_MAJORITY)
    elif _encoded_bytes_max(_next_configuration(log.members, event.members)) > MEMBERS_BYTES_MAX:
        state.refuse(event.tag, Refusal.TOO_LARGE)
    else:
        first = append_members(state, _next_configuration(log.members, event.members))
        state.effects.append(Admit(event.tag, first, state.term))


def _outdated_learners(state: State, voters: tuple[NodeId, ...]) -> str:
    """Describe the learners among these new voters that may be unable to apply the log."""
    return "; ".join(
        f"{name} stays a learner, because {reason}"
        for name in state.log.members.learners
        if name in voters and name in state.peers and (reason := versions.why_outdated(state, name))
    )


def _has_reachable_majority(
    state: State, voters: tuple[NodeId, ...], *, grace: bool = False
) -> bool:
    """Return whether these voters have a majority without those that are down or have a new disk.

    Without such a majority the change would stop the cluster, and no further change could undo it.
    A voter with a new disk does not help, because its server ID is added only after the change is
    committed. With `grace`, a voter also counts if it has not answered this leader yet, but has had
    less than an election timeout to do so.
    """
    current_voters = state.log.members.voters
    cutoff = state.now - state.config.election_timeout
    unreachable = [
        name
        for name, peer in state.peers.items()
        if peer.last_contact <= cutoff
        or not (peer.has_answered or grace)
        or (name in current_voters and not peer.counts_for_quorum)
    ]
    return 2 * len({*voters} - {*unreachable}) > len(voters)


def _encoded_bytes_max(members: Members) -> int:
    """Return the bytes to which a configuration can grow by server IDs, promotions and a lease."""
    names = members.everyone
    longest = "0" * ID_LENGTH_MAX
    ids = [(name, longest) for name in names]
    worst_case = evolve(members, voters=names, outgoing=names, cluster_id=longest, server_ids=ids)
    return len(evolve(worst_case, read_lease=float_info.max).to_bytes())


def _next_configuration(old: Members, new: Members) -> Members:
    """Return the next configuration from `old` to `new`; it is joint if the voters differ."""
    addresses = {**dict(old.addresses), **dict(new.addresses)}
    outgoing = () if new.voters == old.voters else old.voters
    learners = tuple(name for name in new.learners if name not in new.voters)
    joining = tuple(name for name in new.joining if name in learners)
    member_names = {*new.voters, *outgoing, *learners}
    return Members(
        voters=new.voters,
        outgoing=outgoing,
        learners=learners,
        addresses=_filter_by_name(member_names, addresses.items()),
        joining=joining,
        replacing=[
            pair for pair in _filter_by_name(joining, new.replacing) if pair[1] in new.voters
        ],
    )


def _filter_by_name(names: Container[NodeId], pairs: Iterable[Pair]) -> tuple[Pair, ...]:
    return tuple(pair for pair in pairs if pair[0] in names)


def append_members(state: State, members: Members) -> Index:
    """Append a configuration, with the server IDs of its voters as far as they are known."""
    current = state.log.members
    ids = dict(current.server_ids)
    if ids and not current.joint:  # C_new must keep the server IDs of C_old,new
        for name, peer in state.peers.items():
            if peer.server_id and not current.is_voter(name):
                ids.setdefault(name, peer.server_id)
    voters = {*members.voters, *members.outgoing}
    named = evolve(
        members, cluster_id=current.cluster_id, server_ids=_filter_by_name(voters, ids.items())
    )
    return append_configuration(state, evolve(named, read_lease=current.read_lease))


def append_configuration(state: State, members: Members) -> Index:
    """Append a configuration unchanged; it takes effect immediately."""
    index = state.append(Kind.MEMBERS, (members.to_bytes(),))
    adjust_peers(state)
    return index


def adjust_peers(state: State) -> None:
    """Make the set of replication peers match the configuration."""
    members = state.log.members
    ids = dict(members.server_ids)
    state.peers = {
        peer: state.peers.get(peer) or _new_progress(state, ids.get(peer, ""))
        for peer in members.everyone
        if peer != state.id
    }
    for name, peer in state.peers.items():
        peer.counts_for_quorum = members.counts(name, peer.server_id)
    state.heartbeat_due = state.server_ids_changed = True


def _new_progress(state: State, server_id: ServerId) -> Progress:
    """Return a peer's initial progress: nextIndex is "leader last log index + 1"."""
    last = state.log.last_index
    return Progress(
        next=last + 1, first_round=state.round, last_contact=state.now, server_id=server_id
    )


def leave_joint(state: State) -> None:
    """Append C_new once C_old,new is committed, even if another leader began the change (§6)."""
    log = state.log
    if log.members.joint and state.is_config_committed:
        kept = {*log.members.voters, *log.members.learners}
        addresses = _filter_by_name(kept, log.members.addresses)
        append_members(state, evolve(log.members, outgoing=(), addresses=addresses))


def track_catch_up(state: State, name: NodeId, peer: Progress) -> None:
    """Measure how fast a joining learner catches up, in rounds (thesis 4.2.1).

    "Each round replicates all the log entries present in the leader's log at the start of the
    round"; when a round has taken less than an election timeout, the server will not hold up the
    cluster as a voter.
    """
    if (
        peer.counts_for_quorum and name not in state.log.members.joining
    ) or peer.match < peer.catch_up_index:
        return
    if peer.catch_up_index:
        peer.caught_up = state.now - peer.catch_up_started_at < state.config.election_timeout
    peer.catch_up_index = max(state.log.last_index, 1)
    peer.catch_up_started_at = state.now


def promote_learners(state: State) -> None:
    """Promote joining learners that have caught up, by an ordinary membership change.

    A learner that no longer answers or is outdated is skipped, because its promotion could cost the
    quorum. A voter that is being replaced leaves in the same change, so the number of voters never
    falls.
    """
    members = state.log.members
    since = state.now - state.config.election_timeout
    if members.joint or state.transfer is not None:
        return
    # An outgoing leader may be a joining learner itself; the next leader promotes it.
    ready = tuple(
        name
        for name, peer in state.peers.items()
        if name in members.joining and peer.caught_up and peer.last_contact > since
        if not versions.why_outdated(state, name)
    )
    if ready and state.is_config_committed:
        replaced = {old for _, old in _filter_by_name(ready, members.replacing)}
        voters = tuple({*members.voters, *ready} - replaced)
        if _has_reachable_majority(state, voters):
            append_members(state, _next_configuration(members, evolve(members, voters=voters)))


def may_lead(state: State) -> bool:
    """Return True if this server may stand for election.

    Voters may, and so may a server whose removal is not known to be committed: it may be the only
    one whose log is good enough, and "might still be needed until the C_new entry is committed"
    (thesis 4.2.2). It does not count its own vote.
    """
    log = state.log
    if log.last_index == 0 and state.known_cluster_id:
        return False  # no second bootstrap: see `quorum._core.extensions.identity`
    if log.members.is_voter(state.id):
        return has_vote(log.members, state)
    return log.members_index > state.commit and has_vote(log.members_before, state)


def has_vote(members: Members, state: State) -> bool:
    """Return True if this server is a voter, and the configuration names its disk."""
    return members.may_vote(state.id, state.identity.server_id)


def has_removed(state: State, candidate: NodeId, request: RequestVote) -> bool:
    """Return True if the candidate was removed, and its log is too old to show that.

    Leaders stop replicating to a server that they remove. That server may never receive the entry
    that removes it, and would ask for votes forever unless the reply tells it. If the candidate's
    log is as new as ours, we say nothing: a configuration that we lack may have added it again.
    """
    log = state.log
    if candidate in log.members.everyone or log.members_index > state.commit:
        return False
    return (request.last_term, request.last_index) < (log.last_term, log.last_index)


def is_removed(state: State) -> bool:
    """Return True if this leader is not in the committed configuration and must step down (§6)."""
    members = state.log.members
    return not members.is_voter(state.id) and state.commit >= state.log.members_index
