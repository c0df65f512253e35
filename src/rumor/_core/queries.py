"""Queries: a request to all members, or to some of them, and their answers.

    origin                        all members                  origin
      │ Query, by gossip ───────────► │ does it match the filters?
      │                               │ QueryAck ───────────────► │
      │                               │ QueryAnswer ────────────► │
      │                  others ◄──── │ QueryRelay
      │                     │ the same answer ──────────────────► │

A query has the same Lamport clock and the same kind of key as a user event, so each member handles
it once (as in Serf). But it spreads by gossip alone, and each member passes it on for no longer
than its timeout. Lazy push or anti-entropy would deliver it after it has ended.

Acks and answers are sent to the origin as datagrams and can be lost, so the origin may ask other
members to relay copies. It counts one ack and one answer per member.

A query accepts answers for as long as gossip needs to reach all members and an answer needs to
return: Serf's gossip_interval * 16 * ceil(log10(n + 1)). Only the origin keeps a list of open
queries.
"""

from __future__ import annotations

from math import ceil, log10

from rumor._core.broadcasts import Priority
from rumor._core.effects import CollectAnswer, Completed, Deliver, Reject
from rumor._core.events import QueryRequested
from rumor._core.messages import Query, QueryAck, QueryAnswer, QueryRelay
from rumor._core.state import OpenQuery, State, TimerKind, is_live
from rumor._core.user_events import advance_clock, is_overloaded

QUERY_INTERVALS = 16
"""A query is open for this many gossip intervals, times log10(members + 1) rounded up."""


def query_time(gossip_interval: float, members: int) -> float:
    """Return how long a query accepts answers by default, in seconds."""
    return gossip_interval * QUERY_INTERVALS * ceil(log10(members + 1))


def send_query(state: State, requested: QueryRequested) -> None:
    """Send a query to all members, including this one."""
    config = state.config
    if (
        len(state.open_queries) >= config.tuning.queries_max
        or is_overloaded(state)
        or state.has_left
    ):
        state.effects.append(Reject(requested.tag))
        return
    seconds = requested.timeout or query_time(config.gossip_interval, state.members.size)
    mine = state.members.myself
    sequence = state.next_sequence()
    query = Query(
        state.clock + 1,
        mine.name,
        state.event_series_id,
        sequence,
        requested.name,
        requested.payload,
        mine.address,
        ceil(1000 * seconds),
        requested.acks,
        requested.relays,
        requested.names,
        requested.tags,
    )
    state.open_queries[sequence] = OpenQuery(requested.tag)
    state.schedule.set((TimerKind.QUERY, sequence), state.now + seconds)
    on_query(state, query)


def on_query(state: State, query: Query) -> None:
    """Pass on a query if it is new, and deliver it if this member matches its filters."""
    if not advance_clock(state, query.clock) or not state.queries.is_new(query.key):
        return
    for dropped in state.queries.add(query.key, state.config.events_max):
        state.stop_gossiping(dropped)
    state.backlog.put(query.key, state.encode(query), Priority.EVENT)
    state.query_deadlines.set(query.key, state.now + query.milliseconds / 1000)
    if query.clock <= state.clock_at_restart or state.has_left or not _matches(state, query):
        return
    if query.acks:
        _send_answer(state, query, QueryAck(query.sequence, state.me))
    state.effects.append(Deliver(query))


def answer(state: State, query: Query, payload: bytes) -> None:
    """Send the user's answer to a query."""
    _send_answer(state, query, QueryAnswer(query.sequence, state.me, payload))


def on_answer(state: State, message: QueryAck | QueryAnswer) -> None:
    """Collect the first ack and the first answer of each member."""
    query = state.open_queries.get(message.sequence)
    if query is None:
        return
    payload = message.payload if isinstance(message, QueryAnswer) else None
    received = query.acknowledged if payload is None else query.answered
    if message.source in received:
        return
    if len(received) >= state.config.tuning.answers_max:
        state.counts.refused += 1
        return
    received[message.source] = None
    state.effects.append(CollectAnswer(query.tag, message.source, payload))


def on_relay(state: State, relay: QueryRelay) -> None:
    """Relay an answer to the origin of the query, if the origin is a member."""
    if relay.target == state.me:
        on_answer(state, relay.answer)
    elif is_live(state, relay.target):
        address = state.members.view[relay.target].address
        state.send(address, relay.answer, recipient=relay.target)


def close(state: State, sequence: int) -> None:
    """Accept no more answers to a query."""
    query = state.open_queries.pop(sequence)
    state.schedule.cancel((TimerKind.QUERY, sequence))
    state.effects.append(Completed(query.tag, len(query.answered)))


def cancel(state: State, tag: int) -> None:
    """Accept no more answers to the query that the user started with `tag`."""
    for sequence, query in list(state.open_queries.items()):
        if query.tag == tag:
            close(state, sequence)


def _matches(state: State, query: Query) -> bool:
    if query.names and state.me not in query.names:
        return False
    tags = state.tags_of(state.members.myself.meta) if query.tags else {}
    return all(tags.get(key) == text for key, text in query.tags)


def _send_answer(state: State, query: Query, message: QueryAck | QueryAnswer) -> None:
    if query.origin == state.me:
        on_answer(state, message)
        return
    state.send(query.address, message, recipient=query.origin)
    excluded = (query.origin,)
    for peer in state.members.sample(query.relays, state.random, without=excluded):
        state.send(peer.address, QueryRelay(query.origin, message), recipient=peer.name)
