"""Plain-English captions for the animation of a run.

Each step of a server gets one sentence about its most important action. Routine steps such as
heartbeats are marked, so that the player can skip them.
"""

from __future__ import annotations

from collections.abc import Sequence

import cbor2
from attrs import frozen

from quorum.core.effects import (
    Announce,
    Answer,
    Effect,
    Persist,
    Refuse,
    Restore,
    Role,
    Send,
    SendSnapshot,
    Snapshot,
)
from quorum.core.events import Event, Proposed, Received
from quorum.core.messages import (
    AppendEntries,
    AppendReply,
    ConfirmLeader,
    ConfirmReply,
    Entries,
    Forward,
    Index,
    InstallSnapshot,
    Kind,
    Message,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from quorum.core.raft import Statistics
from quorum.machine.session_requests import HEADER_BYTES, MAGIC, Request, parse

PAYLOAD_MAX = 24
"""Characters of a command that are shown."""


@frozen
class Caption:
    """A caption and its importance, from routine (0) to a change of leader (3)."""

    text: str
    weight: int = 1


QUIET = Caption("", 0)


def tell(
    before: Statistics | None, now: Statistics, events: Sequence[Event], effects: Sequence[Effect]
) -> Caption:
    """Describe a server's step in one sentence."""
    name = now.id
    told = [
        *(_ordered(name, now, events, effect) for effect in effects),
        _resigned(name, now, before),
        _committed(name, now, now.commit if before is None else before.commit),
        *(_heard(name, event) for event in events),
    ]
    return max(told, key=lambda one: one.weight if one.text else -1, default=QUIET)


def _ordered(name: str, now: Statistics, events: Sequence[Event], effect: Effect) -> Caption:
    match effect:
        case Announce(role=Role.LEADER, term=term):
            return Caption(f"A majority has voted for {name}: it leads term {term}.", 3)
        case Announce(role=Role.CANDIDATE, term=term, because=because):
            why = f" ({because})" if because else ""
            return Caption(f"{name} begins term {term} and stands for election{why}.", 2)
        case Announce(term=term, leader=str(leader)):
            return Caption(f"{name} follows {leader}, the leader of term {term}.", 1)
        case Announce(term=term, because=because) if because:
            return Caption(f"{name} is in term {term} now: {because}.", 1)
        case Restore(mark):
            return Caption(
                f"{name} takes over a snapshot of everything up to entry {mark.index}.", 2
            )
        case Snapshot(mark):
            return Caption(
                f"{name} takes a snapshot at entry {mark.index}, to forget old entries.", 1
            )
        case SendSnapshot(to, mark=mark):
            return Caption(f"{to} is far behind: {name} sends it a snapshot up to {mark.index}.", 2)
        case Persist(entries=Entries() as entries) if len(entries):
            return _written(name, now, events, entries)
        case Send(to, message):
            return _sent(name, to, message)
        case Refuse(reason=reason):
            return Caption(f"{name} turns a client away: {reason.value}.", 0)
        case Answer():
            return Caption(f"{name} is up to date and answers a read.", 1)
        case _:
            return QUIET


def _resigned(name: str, now: Statistics, before: Statistics | None) -> Caption:
    if before is None or before.role is not Role.LEADER or now.role is Role.LEADER:
        return QUIET
    because = "no majority answers it" if now.term == before.term else "there is a newer term"
    return Caption(f"{name} leads no more: {because}.", 2)


def _written(name: str, now: Statistics, events: Sequence[Event], entries: Entries) -> Caption:
    which = span(entries.first, entries.last)
    if now.role is not Role.LEADER:
        return Caption(f"{name} writes {which} to its log, as {now.leader} has it.", 1)
    if any(isinstance(event, Proposed) for event in events):
        asked = f" for {_content(Kind.COMMAND, entries.payloads[0])}" if len(entries) == 1 else ""
        return Caption(f"A client asks {name}{asked}. It writes {which} and tells the others.", 1)
    return Caption(f"{name} writes {which} and tells the others.", 1)


def _sent(name: str, to: str, message: Message) -> Caption:
    match message:
        case RequestVote(pre_vote=True):
            return Caption(f"{name} hears no leader, and asks whether it would be elected.", 1)
        case RequestVote(term=term):
            return Caption(f"{name} asks the others for their votes in term {term}.", 1)
        case VoteReply(pre_vote=True, granted=granted):
            return Caption(f"{name} {'would' if granted else 'would not'} vote for {to}.", 1)
        case VoteReply(term=term, granted=granted):
            return Caption(
                f"{name} {'votes' if granted else 'does not vote'} for {to} in term {term}.", 1
            )
        case AppendReply(match=None):
            return Caption(f"{name} lacks entries before these: {to} must go back.", 1)
        case AppendReply(match=match) if match:
            return Caption(f"{name} has everything up to entry {match} on its disk.", 0)
        case AppendEntries(entries=entries) if not len(entries):
            return Caption(f"{name} tells the others that it still leads.", 0)
        case TimeoutNow():
            return Caption(f"{name} hands its leadership over to {to}.", 2)
        case _:
            return QUIET


def _committed(name: str, now: Statistics, commit: Index) -> Caption:
    if now.commit <= commit:
        return QUIET
    which = span(commit + 1, now.commit)
    if now.role is Role.LEADER:
        return Caption(f"A majority has {which} on disk. {name} commits: nothing can undo it.", 2)
    return Caption(
        f"{name} hears that {which} {'is' if now.commit == commit + 1 else 'are'} committed."
    )


def _heard(name: str, event: Event) -> Caption:
    match event:
        case Received(sender=sender):
            return Caption(f"{name} hears from {sender}.", 0)
        case _:
            return QUIET


SESSION = {
    Request.OPEN: "session",
    Request.KEEP_ALIVE: "I am here",
    Request.CLOSE: "close session",
}
"""Labels for session requests other than commands."""

SHAPES = {
    "split": "it falls into two parts",
    "isolate": "one server is alone",
    "one way": "one server can hear and is not heard, or the other way round",
    "bridge": "it has two parts, and one server that reaches both",
    "link": "one link is cut",
    "ring": "each server reaches its two neighbours only",
}


def describe_fault(name: str, text: str, seconds: float) -> str:
    """Describe a fault of a server or of the network, from a note in the trace."""
    match text.partition(" ")[0]:
        case "partition:":
            shape = text.removeprefix("partition: ")
            return f"The network breaks: {SHAPES.get(shape, shape)}."
        case "network":
            return "The network is whole again."
        case "repairs":
            return f"Everything is repaired, but {text.removeprefix('repairs all but ')}."
        case "dies":
            because, _, lost = text.removeprefix("dies (").partition("), ")
            nothing = lost.startswith("0 ")
            return f"{name} dies ({because})" + ("." if nothing else f", with {lost}.")
        case "sleeps":
            return f"{name} stands still for {seconds:.3f} s, and does not know it."
        case "slow" if not name:
            return f"Some links are slow for {seconds:.3f} s."
        case "slow":
            return f"The disk of {name} is slow for {seconds:.3f} s."
        case _:
            return text


def span(first: Index, last: Index) -> str:
    """Describe a range of entries by their indexes."""
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def label(message: Message) -> tuple[str, str]:
    """Return a message's kind and its label."""
    match message:
        case RequestVote(pre_vote=pre_vote):
            return "vote", "would you?" if pre_vote else "vote?"
        case VoteReply(granted=granted):
            return "vote", "yes" if granted else "no"
        case AppendEntries(entries=entries) if len(entries):
            last = f"\u2013{entries.last}" if len(entries) > 1 else ""
            return "append", f"{entries.first}{last}"
        case AppendEntries():
            return "beat", "\u2665"
        case AppendReply(match=match):
            return "beat", "back" if match is None else f"\u2713{match}"
        case InstallSnapshot(mark=mark):
            return "append", f"snapshot {mark.index}"
        case TimeoutNow():
            return "vote", "you lead"
        case ConfirmLeader():
            return "other", "do I lead?"
        case ConfirmReply():
            return "other", "you do"
        case ReadIndex():
            return "other", "read?"
        case ReadIndexReply(index=index):
            return "other", "no" if index is None else f"read at {index}"
        case Forward():
            return "other", "for you"
        case _:
            return "other", ""


def cells(entries: Entries) -> tuple[tuple[int, str], ...]:
    """Return the term and a short description of each entry."""
    return tuple(
        (term, _content(Kind(kind), payload))
        for term, kind, payload in zip(entries.terms, entries.kinds, entries.payloads, strict=True)
    )


def _content(kind: Kind, payload: bytes) -> str:
    if kind is not Kind.COMMAND:
        return {Kind.NOOP: "", Kind.MEMBERS: "members", Kind.VERSION: "version"}[kind]
    if payload.startswith(MAGIC):
        request = parse(payload)[0]
        if request is not Request.COMMAND:
            return SESSION[request]
        payload = payload[HEADER_BYTES:]
    text = _call(payload) or payload.decode("utf-8", "replace")
    shown = "".join(letter if letter.isprintable() else "\u00b7" for letter in text)
    return shown if len(shown) <= PAYLOAD_MAX else f"{shown[: PAYLOAD_MAX - 1]}\u2026"


def _call(payload: bytes) -> str:
    """Return an object's command as Python source, or an empty text for other payloads."""
    try:
        name, arguments = cbor2.loads(payload)
        return f"{name}({', '.join(map(repr, arguments.values()))})"
    except Exception:  # noqa: BLE001 - most commands are something else
        return ""
