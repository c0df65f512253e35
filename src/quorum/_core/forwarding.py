"""Forwards requests from a follower to the leader.

Membership and version changes are always forwarded, commands only with `Config.forward`. The leader
appends the entries as its own and responds with their index. From then on the follower's caller
waits until the follower has applied the entry at that index. If the request or the response is
lost, the outcome is unknown and the caller gets `Refusal.UNKNOWN`.
"""

from __future__ import annotations

from quorum._core.effects import Admit, Refusal, Refuse
from quorum._core.events import Proposed, Tag
from quorum._core.messages import Forward, ForwardReply, Index, Kind, NodeId
from quorum._core.state import PendingRequest, State

SEEN_FORWARDS_MAX = 10_000
"""The number of forwarded requests that a leader remembers one by one, in order to drop duplicates.
Of the older ones it keeps the highest ID in each block of IDs, for as many blocks."""

REQUEST_ID_BLOCK_SIZE = 1 << 32
"""A follower's request IDs count up from a random number at each start. So those with the same
quotient by this size, a block, come from one process, and the lower one is the older one."""


def forward(state: State, leader: NodeId, event: Proposed) -> None:
    """Send a caller's commands to the leader."""
    _send(state, leader, event.tag, event.commands)


def forward_change(
    state: State, tag: Tag, kind: Kind, payload: bytes, expected: Index | None = None
) -> None:
    """Send a change of members or version to the leader, if there is one."""
    if state.leader is None:
        state.refuse(tag, Refusal.NOT_LEADER)
    else:
        _send(state, state.leader, tag, (payload,), kind=kind, expected=expected)


def _send(
    state: State,
    leader: NodeId,
    tag: Tag,
    payloads: tuple[bytes, ...],
    *,
    kind: Kind = Kind.COMMAND,
    expected: Index | None = None,
) -> None:
    context = state.new_request_id()
    deadline = state.now + state.config.election_timeout
    state.forward_requests[context] = PendingRequest((tag,), state.now, deadline)
    state.send(leader, Forward(state.term, context, payloads, kind, expected))


def check_duplicate(state: State, sender: NodeId, message: Forward) -> bool:
    """Remember a follower's request; return whether it may have arrived before."""
    context = message.context
    evicted = state.evicted_forwards.get((sender, context // REQUEST_ID_BLOCK_SIZE), -1)
    if context <= evicted or (sender, context) in state.seen_forwards:
        return True
    state.seen_forwards[sender, context] = None
    if len(state.seen_forwards) > SEEN_FORWARDS_MAX:
        _evict_oldest_request(state)
    return False


def _evict_oldest_request(state: State) -> None:
    """Forget the oldest request, but keep the highest evicted ID to detect duplicates."""
    sender, context = next(iter(state.seen_forwards))
    del state.seen_forwards[sender, context]
    evicted = state.evicted_forwards
    id_block = (sender, context // REQUEST_ID_BLOCK_SIZE)
    evicted[id_block] = max(context, evicted.pop(id_block, -1))
    if len(evicted) > SEEN_FORWARDS_MAX:
        del evicted[next(iter(evicted))]


def on_forward(state: State, sender: NodeId, message: Forward) -> None:
    """Append a follower's commands, or refuse them."""
    if check_duplicate(state, sender, message):
        return
    if state.leader != state.id:
        refusal = Refusal.NOT_LEADER
    elif state.is_transferring:
        refusal = Refusal.TRANSFERRING
    elif state.is_paused:
        refusal = Refusal.PAUSED
    elif state.is_disk_full:
        refusal = Refusal.DISK_FULL
    elif state.overloaded:
        refusal = Refusal.OVERLOADED
    else:
        first = state.append(Kind.COMMAND, message.commands)
        state.note_awaited(sender, state.log.last_index)
        reply(state, sender, message, Admit(0, first, state.term))
        return
    reply(state, sender, message, Refuse(0, refusal))


def reply(state: State, sender: NodeId, message: Forward, answer: Admit | Refuse) -> None:
    """Send a follower the response to its request."""
    if isinstance(answer, Admit):
        result = ForwardReply(state.term, message.context, answer.first)
    else:
        result = ForwardReply(state.term, message.context, None, answer.reason.name, answer.detail)
    state.send(sender, result)


def on_forward_reply(state: State, reply: ForwardReply) -> None:
    """Give the caller the leader's response: an index, or a refusal."""
    if reply.refusal == Refusal.NOT_LEADER.name:
        # It still receives our large commands, but that must no longer put off an election.
        state.leader_server_id = None
    request = state.forward_requests.pop(reply.context, None)
    if request is None:
        return
    (tag,) = request.tags
    if reply.refusal == Refusal.NOT_LEADER.name:
        # It may have appended another copy of the request while it led, and forgotten that since.
        state.refuse(tag, Refusal.UNKNOWN)
    elif reply.first is None:
        state.refuse(tag, Refusal[reply.refusal], reply.detail)
    elif reply.first <= state.applying_index:
        # The entry was applied before the answer came, so its result is gone.
        state.refuse(tag, Refusal.UNKNOWN)
    else:
        state.effects.append(Admit(tag, reply.first, reply.term))


def expire_requests(state: State, *, before: float = float("inf")) -> None:
    """Refuse requests whose responses are overdue: their outcome is unknown."""
    expired = [
        context for context, request in state.forward_requests.items() if request.deadline <= before
    ]
    for context in expired:
        (tag,) = state.forward_requests.pop(context).tags
        state.refuse(tag, Refusal.UNKNOWN)
