"""Checks that a message must pass before the rules of Raft see it.

The wire format guarantees the shape of a message. Its content can still be impossible: the sender
may belong to another cluster, have a bug, or not be a server at all. Such a message must not stop
this server, now or after a restart. This is no defence against a peer that lies plausibly; use TLS
to keep unauthenticated peers out.
"""

from __future__ import annotations

from quorum._core.extensions import identity
from quorum._core.messages import (
    ENTRIES_MAX,
    NUMBER_MAX,
    AppendEntries,
    Identity,
    InstallSnapshot,
    Message,
    NodeId,
    RequestVote,
)
from quorum._core.roles import become_follower
from quorum._core.state import State

TERM_STEP_MAX = 1 << 24
"""One message raises the term by at most this much, so that messages cannot use up all terms. A
server that is further behind catches up in several steps."""


def accepts_message(state: State, sender: NodeId, message: Message, origin: Identity) -> bool:
    """Return whether to process this message. See also `roles.suspend_while_stalled`."""
    if (
        sender == state.id
        or state.stalled
        or not identity.accepts_message(state, sender, message, origin)
    ):
        return False
    if message.term > state.term + TERM_STEP_MAX:
        state.warn("term_too_high", f"ignores a message of {sender} with term {message.term}")
        if message.term <= NUMBER_MAX and not isinstance(message, RequestVote):
            reason = f"{sender} is in term {message.term}"
            become_follower(state, state.term + TERM_STEP_MAX, None, reason)
        return False
    if message.term >= state.term and (
        type(message) is AppendEntries or type(message) is InstallSnapshot
    ):
        problem = _rejection_reason(state, message)
        if problem:
            state.warn("invalid_message", f"ignores a message of {sender}: {problem}")
            return False
    return True


def _rejection_reason(state: State, message: AppendEntries | InstallSnapshot) -> str:
    """Return why this message of a leader cannot be accepted; empty if it can."""
    if message.term == state.term and state.is_leader:
        become_follower(state, state.term, None, "another server claims to lead this term")
        return f"both servers claim to lead term {state.term}"
    if not isinstance(message, AppendEntries):
        mark = message.mark
        has_valid_term = mark.term <= message.term and (mark.term == 0) == (mark.index == 0)
        is_valid = has_valid_term and mark.members_index <= mark.index <= NUMBER_MAX
        return "" if is_valid else "its snapshot has an impossible index or term"
    if (
        state.first_unsaved_index is not None
        and message.entries.last - state.first_unsaved_index >= ENTRIES_MAX
    ):
        return f"more than {ENTRIES_MAX} entries have arrived at once"
    if message.previous_index <= state.commit and contradicts_commit(state, message):
        return (
            "its log differs from entries that are committed here. To keep this server's data, "
            "stop all servers, run `quorum recover` here, and let the others join with new "
            "directories. To keep the leader's, restart this server with its directory moved aside"
        )
    return ""


def contradicts_commit(state: State, message: AppendEntries) -> bool:
    """Return whether the message differs from committed entries that are still in the log."""
    log = state.log
    entries = message.entries
    if log.term_at(message.previous_index) not in (None, message.previous_term):
        return True
    if entries.first > state.commit:
        return False
    base = log.first - 1  # only its term is known
    if (
        entries.first <= base <= entries.last
        and entries.terms[base - entries.first] != log.base_term
    ):
        return True
    start = max(entries.first, log.first)
    stop = min(entries.last, state.commit) + 1
    return start < stop and log.slice(start, stop) != entries.slice(start, stop)
