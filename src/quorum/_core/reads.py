"""Linearizable reads without writing to the log: ReadIndex (thesis 6.4).

1. The leader must have committed an entry of its own term; until then it may not know which entries
   are committed (§8). Reads that arrive earlier wait.
2. The leader notes its commit index as the read's index, or the index of its last offer if that is
   higher, because a follower may have committed it (`offers`, rule 4).
3. The leader confirms its leadership: it sends a round of messages *after* the read arrived, and
   waits until a majority has responded. Rounds are numbered, and a response to an earlier round
   proves nothing. All reads of one step share a round, of AppendEntries or of the cheaper messages
   in `confirmation`.
4. Once the state machine has applied up to the read's index, the read may look at the state.

A follower asks the leader for steps 1 to 3 and does step 4 itself. If the leader and that follower
are a majority, as they are among three voters, the request itself replaces the round of step 3.
`request_proves_term` explains why. A server that holds a `lease` needs only steps 2 and 4.
"""

from __future__ import annotations

from collections import deque
from math import inf

from quorum._core import lease
from quorum._core.effects import Answer, Refusal
from quorum._core.events import ReadRequested, Tag
from quorum._core.majority import reached, won
from quorum._core.messages import Index, NodeId, ReadIndex, ReadIndexReply, ServerId
from quorum._core.state import PendingRequest, Read, State


def on_read_requested(state: State, event: ReadRequested) -> None:
    """Start a read for a local caller."""
    confirmed_at, index = state.last_confirmed_read
    if event.max_age > 0 and state.now - confirmed_at <= event.max_age:
        # This caller accepts a state that is `max_age` old, and an earlier read was confirmed
        # within that time. So the index of the earlier read is good enough.
        state.waiting_reads.append((index, (event.tag,)))
        answer(state)
    elif state.leader is None:
        state.refuse(event.tag, Refusal.NOT_LEADER)
    elif event.lease and state.now < lease.lease_end(state):
        state.waiting_reads.append((state.commit, (event.tag,)))
        answer(state)
    elif state.is_leader:
        begin(state, event.tag)
    else:
        _request_read_index(state, state.leader, event)


def begin(
    state: State, requester: Tag | tuple[NodeId, int], lease_for: ServerId | None = None
) -> None:
    """Do steps 1 and 2 on the leader. The next round does step 3."""
    if state.commit < state.term_start:
        state.early_reads.append(requester)
        return
    round_ = state.round + 1
    index = state.commit_bound
    if isinstance(requester, tuple):
        peer, context = requester
        state.reads.append(Read(index, round_, state.now, (), peer, context, lease_for))
        state.note_awaited(peer, index)
        return
    newest = state.reads[-1] if state.reads else None
    if newest is not None and newest.round == round_ and newest.requester is None:
        newest.index = index
        newest.tags = (*newest.tags, requester)
    else:
        state.reads.append(Read(index, round_, state.now, (requester,)))


def _request_read_index(state: State, leader: NodeId, read: ReadRequested) -> None:
    """Request a read index from the leader. All reads of one step share the request."""
    tag = read.tag
    wants_lease = read.lease if state.log.members.read_lease else read.has_watches
    newest = state.read_requests.get(state.last_request_id)
    if (
        newest is not None
        and state.outbox
        and state.outbox[-1][0].message == ReadIndex(state.term, state.last_request_id, wants_lease)
    ):
        newest.tags = (*newest.tags, tag)
        return
    context = state.new_request_id()
    deadline = state.now + state.config.election_timeout
    state.read_requests[context] = PendingRequest((tag,), state.now, deadline)
    state.send(leader, ReadIndex(state.term, context, wants_lease))


def on_read_index(state: State, sender: NodeId, message: ReadIndex, server_id: ServerId) -> None:
    """Handle a follower's request for a read index. The request is from the current term."""
    lease_for = server_id if message.wants_lease else None
    if not state.is_leader:
        state.send(sender, ReadIndexReply(state.term, message.context, None))
    elif state.commit >= state.term_start and request_proves_term(state, sender, server_id):
        _reply(state, sender, message.context, state.commit_bound, lease_for)
        state.note_awaited(sender, state.commit_bound)  # no round will tell it of this commit
    else:
        begin(state, (sender, message.context), lease_for)


def _reply(
    state: State, to: NodeId, context: int, index: Index, lease_for: ServerId | None
) -> None:
    """Send a follower the index of its confirmed read, and a lease if it wants and may have one."""
    length = 0.0 if lease_for is None else lease.grant(state, to, lease_for)
    state.send(to, ReadIndexReply(state.term, context, index, length))


def request_proves_term(state: State, sender: NodeId, server_id: ServerId) -> bool:
    """Return whether a follower's `ReadIndex` of our term makes the round of step 3 unnecessary.

    The round exists to show that no leader of a newer term was elected before the read began. It
    shows that by finding a majority whose servers were each still in our term at some moment after
    the read began. Terms never fall, so none of them had voted in a newer term by then.

    The request already names two such servers. The follower was in our term when it sent the
    request, which was after the read began. This leader is in that term now, which is later still.
    If these two are a majority, a round could add nothing. `commit_bound` then includes every
    write that was acknowledged before the read began, provided that step 1 is done.

    - **Joint configurations.** The two must be a majority of the old voters and of the new ones.
      The newest configuration in our log decides, as it does for a round. The first leader after us
      has all entries that we commit, so it was elected under that configuration or under the one
      before, and the majorities of these two overlap.
    - **Learners** are not counted, because a leader can be elected without them. Neither is this
      leader while it is being removed, nor a voter that has lost its disk, and with it the memory
      of its vote (`identity`, rule 2).
    - **Transfers** of leadership need no exception. The successor needs the votes of a majority,
      like any other candidate, and this argument uses no clock.
    - **Delayed and duplicated requests** prove less about the present, but enough for their own
      reads. A follower never adds a read to a request that it has sent, and never reuses a request
      ID, so a reply reaches only reads that began before the request left. For the same reason the
      request confirms no other read, and does not count for CheckQuorum.
    - **Requests of an older term** never come here: `Raft` rejects them.
    """
    peer = state.peers.get(sender)
    counts = peer is not None and peer.counts_for_quorum and peer.server_id == server_id
    return won(state.log.members, {state.id: True, sender: counts})


def on_read_index_reply(state: State, reply: ReadIndexReply) -> None:
    """Handle the leader's reply with the read index."""
    request = state.read_requests.pop(reply.context, None)
    if request is None:
        return
    if reply.index is None:
        for tag in request.tags:
            state.refuse(tag, Refusal.NOT_LEADER)
    else:
        state.last_confirmed_read = max(
            state.last_confirmed_read, (request.started_at, reply.index)
        )
        lease.acquire(state, request.started_at, reply.lease)
        state.waiting_reads.append((reply.index, request.tags))
        answer(state)


def start_early_reads(state: State) -> None:
    """Start the reads that waited for the first commit of this term (step 1)."""
    if state.commit >= state.term_start:
        early, state.early_reads = state.early_reads, []
        for requester in early:
            begin(state, requester)


def confirm(state: State) -> None:
    """Step 3, on the leader: release the reads whose round a majority has answered.

    A read also waits here for the commit of its index, so that `refuse_all` finds it if the
    offered entries are lost, or if no follower stores them within `Config.disk_grace`.
    """
    confirmed = confirmed_round(state)
    reads = state.reads
    while reads and reads[0].round <= confirmed and reads[0].index <= state.commit:
        read = reads.popleft()
        if (read.started_at, read.index) > state.last_confirmed_read:
            state.last_confirmed_read = read.started_at, read.index
        if state.log.members.read_lease:
            lease.acquire(state, read.started_at, lease.grantable_length(state))
        if read.requester is None:
            state.waiting_reads.append((read.index, read.tags))
        else:
            _reply(state, read.requester, read.context, read.index, read.lease_for)
    awaits_commit = reads and reads[0].index > state.commit
    if awaits_commit and state.now - reads[0].started_at >= state.config.disk_grace:
        refuse_all(state)
    answer(state)


def confirmed_round(state: State) -> int:
    """Return the newest round that a majority has answered, or -1. The leader counts itself."""
    acked = {state.id: state.round}
    for name, peer in state.peers.items():
        if peer.counts_for_quorum:
            acked[name] = peer.acked_round
    return reached(state.log.members, acked, -1)


def answer(state: State) -> None:
    """Step 4: answer the reads whose index has been applied."""
    waiting = state.waiting_reads
    if not waiting:
        return
    for _ in range(len(waiting)):
        index, tags = waiting.popleft()
        if index <= state.applied:
            for tag in tags:
                state.effects.append(Answer(tag, index))
        else:
            waiting.append((index, tags))


def refuse_all(state: State) -> None:
    """Refuse all reads that `confirm` has not released, because they could be stale."""
    for read in state.reads:
        if read.requester is not None:
            state.send(read.requester, ReadIndexReply(state.term, read.context, None))
        for tag in read.tags:
            state.refuse(tag, Refusal.NOT_LEADER)
    for requester in state.early_reads:
        if isinstance(requester, tuple):
            state.send(requester[0], ReadIndexReply(state.term, requester[1], None))
        else:
            state.refuse(requester, Refusal.NOT_LEADER)
    state.reads.clear()
    state.early_reads.clear()


def abort_requests(state: State) -> None:
    """Refuse the reads that wait for a former leader, whose replies may never arrive.

    A read that has its index already is refused too, unless this server knows that the index is
    committed. Without a leader, the entries up to that index may never arrive.
    """
    if state.last_confirmed_read[1] > state.commit:
        state.last_confirmed_read = (-inf, 0)
    for request in state.read_requests.values():
        for tag in request.tags:
            state.refuse(tag, Refusal.NOT_LEADER)
    state.read_requests.clear()
    uncommitted = [read for read in state.waiting_reads if read[0] > state.commit]
    if uncommitted:
        committed = (read for read in state.waiting_reads if read[0] <= state.commit)
        state.waiting_reads = deque(committed)
        for _, tags in uncommitted:
            for tag in tags:
                state.refuse(tag, Refusal.NOT_LEADER)


def expire_requests(state: State) -> None:
    """Refuse reads whose ReadIndex request has timed out."""
    expired = [
        context for context, request in state.read_requests.items() if request.deadline <= state.now
    ]
    for context in expired:
        for tag in state.read_requests.pop(context).tags:
            state.refuse(tag, Refusal.NOT_LEADER)
