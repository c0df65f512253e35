"""Joining a cluster through seeds, and reconnecting to failed members.

A *seed* is a configured host name or address. It may resolve to several addresses, which may change
over time. The driver resolves it on every attempt, and one responding address is enough:

    user       core                                    driver
      │ join ──► │                                       │
      │          │ ◄────── SeedResolved(seed, addresses) │  for each seed, when it is resolved
      │          │ SendRequest(Join) ──────────────────► │  to several addresses in parallel
      │          │ ◄────────────────────── ReplyReceived │
      │ ◄─────── │ Completed                             │  soon after the first answer

A silent address does not delay the others: if no address answers within ``probe_timeout``,
some more are tried.

While the agent runs, :func:`reconnect` retries failed members and resolves the seeds again. This
heals partitions and lets a lone member find its cluster, even if all addresses have changed. A
failed member that no stream reaches is pinged, because only TCP may be blocked.

**Which cluster?** Requests and datagrams are addressed to a member by name, and other members
reject them, so a member never follows a failed peer's address into another cluster. Only a
:class:`Join` is for any member, because a seed's name says nothing about the member there. If
clusters have names, only members of the same one accept it. If they have no names, a member accepts
a ``Join``

- if the sender or the receiver knows no other members, so that nothing can be merged by mistake,
- if the sender's user asked for it, or none of the sender's seeds has led to a member yet,
- if it knows the sender, or
- if both clusters have a seed in common.
"""

from __future__ import annotations

from attrs import evolve

from rumor._core import self_check
from rumor._core.anti_entropy import (
    answer_comparison,
    answer_push,
    continue_exchange,
    first_request,
    send_request,
)
from rumor._core.effects import Completed, ResolveSeeds, SendReply
from rumor._core.members import LIVE, update_of
from rumor._core.messages import Compare, Health, Join, Name, Ping, Refusal, Refused, Reply
from rumor._core.state import Contact, PendingJoin, PendingRequest, PendingSeed, State, TimerKind

PARALLEL_DIALS = 8
"""How many addresses of one seed, or how many failed members, are tried concurrently."""

PARALLEL_SEED_DIALS = 32
"""Addresses of all seeds that :func:`reconnect` tries at the same time."""

RESOLVERS = 8
"""The average number of members that resolve their seeds in each reconnect interval."""

RECENT_INTERVALS = 60
RECENT_SPEEDUP = 4
"""Attempts are this many times as frequent for `RECENT_INTERVALS` intervals after a failure."""

FOLLOW_UP_INTERVALS = 2
"""Gossip intervals between a successful attempt and a second exchange. The first one tells the
members on each side that they count as dead, and the second one brings back their refutations."""


def on_join_requested(state: State, tag: int, seeds: tuple[int, ...]) -> None:
    """Begin a join, and remember its seeds."""
    for seed in seeds:
        state.seeds.pop(seed, None)
        state.seeds[seed] = None
    while len(state.seeds) > state.config.tuning.seeds_max:
        del state.seeds[next(iter(state.seeds))]
        state.counts.refused += 1
    if state.has_left:
        state.effects.append(Completed(tag, 0))
        return
    # A completed join with this tag may still wait for its slower seeds.
    for ticket, request in state.pending_requests.items():
        if request.join is not None and request.join[0] == tag:
            state.pending_requests[ticket] = evolve(request, join=None)
    join = state.pending_joins[tag] = PendingJoin(
        {seed: PendingSeed(PARALLEL_DIALS) for seed in seeds}
    )
    state.schedule.set((TimerKind.JOIN, tag), state.now + state.config.probe_timeout)
    _complete_if_done(state, tag, join)


def on_seed_resolved(
    state: State, tag: int | None, seed: int, contacts: tuple[Contact, ...]
) -> None:
    """Try the addresses of a seed.

    An address that led to this member itself before is tried again: it may be a load balancer's.
    """
    own = state.members.myself.address
    others = [contact for contact in dict.fromkeys(contacts) if contact[0] != own]
    state.random.shuffle(others)  # else all members would ask the same one
    if tag is None:
        _contact_unknown_addresses(state, others)
        return
    join = state.pending_joins.get(tag)
    if join is not None and seed in join.seeds:
        join.seeds[seed].untried_contacts = others
        _dial_more_addresses(state, tag, join, seed)
        _complete_if_done(state, tag, join)


def on_join_timer(state: State, tag: int) -> None:
    """Complete a join if a seed has responded; otherwise try more addresses."""
    join = state.pending_joins[tag]
    if any(seed.has_answered for seed in join.seeds.values()):
        _complete_join(state, tag, join)
    for name, seed in join.seeds.items():
        seed.limit += PARALLEL_DIALS
        _dial_more_addresses(state, tag, join, name)
    state.schedule.set((TimerKind.JOIN, tag), state.now + state.config.probe_timeout)


def on_reply(state: State, ticket: int, reply: Reply) -> None:
    """Handle the reply to any request but a ``StreamPing``."""
    request = state.pending_requests.pop(ticket, None)
    if request is None:
        return
    if isinstance(reply, Refused):
        _end_request(state, request, has_answered=False)
    elif not continue_exchange(state, request, reply):
        state.has_joined |= request.recipient is None
        if (
            request.timer is TimerKind.RECONNECT
            and state.follow_up_contact is None
            and not state.has_left
        ):
            state.follow_up_contact = request.to, request.recipient
            pause = FOLLOW_UP_INTERVALS * state.config.gossip_interval
            state.schedule.set((TimerKind.FOLLOW_UP, 0), state.now + pause)
        _end_request(state, request, has_answered=True)


def on_request_failed(state: State, ticket: int) -> None:
    """Note that a request failed. If it belongs to no join, a timer will start the next attempt."""
    request = state.pending_requests.pop(ticket, None)
    if request is not None:
        self_check.on_stream_failed(state, request.recipient, request.to)
        _ping_if_dead(state, request.recipient)
        _end_request(state, request, has_answered=False)


def _ping_if_dead(state: State, name: Name | None) -> None:
    """Tell a member in a ping that it counts as dead; if it lives, its ack refutes that.

    The ping carries no other gossip, whose transmissions are saved for the living.
    """
    peer = None if name is None else state.members.get(name)
    if peer is not None and peer.health is Health.DEAD and not state.has_left:
        ping = Ping(state.next_sequence(), state.me, peer.name)
        state.send_items(peer.address, peer.name, update_of(peer), message=ping)


def _end_request(state: State, request: PendingRequest, *, has_answered: bool) -> None:
    """Continue the join that a request belongs to."""
    if request.join is None:
        return
    tag, seed_id = request.join
    join = state.pending_joins.get(tag)
    if join is None:
        return
    seed = join.seeds[seed_id]
    seed.requests_in_flight -= 1
    if has_answered:
        seed.has_answered = True
        state.fingerprint_due = True  # a member that joined at the same time may not know us yet
    else:
        _dial_more_addresses(state, tag, join, seed_id)
    _complete_if_done(state, tag, join)


def on_join(state: State, call: int, join: Join) -> None:
    """Answer a member that contacts a seed's address, if it belongs to the same cluster."""
    local = state.members.myself
    if (join.source, join.run_id) == (local.name, local.run_id):
        state.effects.append(SendReply(call, Refused(Refusal.SELF)))
    elif join.seeds is not None and not _may_merge(state, join.source, join.seeds):
        state.counts.refused += 1
        state.effects.append(SendReply(call, Refused(Refusal.OTHER_CLUSTER)))
    elif isinstance(join.request, Compare):
        answer_comparison(state, call, join.request)
    else:
        answer_push(state, call, join.request)


def reconnect(state: State) -> None:
    """Try failed members and the seeds again, so that a healed partition becomes one cluster.

    Each failed member is tried by about one member in each interval, whatever the size of the
    cluster, and the seeds by a few. A member that is alone tries at each probe interval.
    """
    config = state.config
    others = state.members.others
    interval = config.reconnect_interval if others else config.probe_interval
    if others and state.members.died_since(state.now - RECENT_INTERVALS * interval):
        interval /= RECENT_SPEEDUP
    state.schedule.set(
        (TimerKind.RECONNECT, 0), state.now + min(interval, config.reconnect_interval)
    )
    if state.random.random() * others < RESOLVERS:
        state.effects.append(ResolveSeeds())
    chosen = [n for n in state.members.dead_names() if state.random.random() * others < 1]
    state.random.shuffle(chosen)
    for name in chosen[: max(0, PARALLEL_DIALS - _reconnects_in_flight(state, to_seeds=False))]:
        _reconnect_to(state, (state.members.view[name].address, name))


def follow_up(state: State) -> None:
    """Compare lists once more with the member that an attempt to reconnect has reached."""
    contact, state.follow_up_contact = state.follow_up_contact, None
    assert contact is not None
    send_request(state, *contact, first_request(state))


def _contact_unknown_addresses(state: State, contacts: list[Contact]) -> None:
    """Try addresses of a seed at which no living member is known."""
    if not state.has_joined:
        known = {peer.address for peer in state.members}
        state.has_joined = any(address in known for address, _ in contacts)
    live_addresses = {peer.address for peer in state.members if peer.health in LIVE}
    unknown = [contact for contact in contacts if contact[0] not in live_addresses]
    for contact in unknown[
        : max(0, PARALLEL_SEED_DIALS - _reconnects_in_flight(state, to_seeds=True))
    ]:
        _reconnect_to(state, contact)


def _reconnects_in_flight(state: State, *, to_seeds: bool) -> int:
    """Return how many attempts to reconnect are under way, to seeds or to failed members."""
    return sum(
        request.timer is TimerKind.RECONNECT and (request.recipient is None) is to_seeds
        for request in state.pending_requests.values()
    )


def _dial_more_addresses(state: State, tag: int, join: PendingJoin, seed_id: int) -> None:
    """Try the next addresses of a seed, unless one has answered."""
    seed = join.seeds[seed_id]
    while seed.untried_contacts and seed.requests_in_flight < seed.limit and not seed.has_answered:
        to, recipient = seed.untried_contacts.pop()
        seed.requests_in_flight += 1
        send_request(state, to, recipient, first_request(state), join=(tag, seed_id))


def _reconnect_to(state: State, contact: Contact) -> None:
    """Try to reconnect to a failed member or to a seed, unless such an attempt is under way."""
    if not any(
        (request.to, request.recipient) == contact for request in state.pending_requests.values()
    ):
        send_request(state, *contact, first_request(state), timer=TimerKind.RECONNECT)


def _may_merge(state: State, source: Name, seeds: tuple[int, ...]) -> bool:
    """Return true if the sender of a ``Join`` belongs to the same cluster without a name."""
    knows_others = len(state.members) > 1
    return not knows_others or source in state.members or any(seed in state.seeds for seed in seeds)


def _complete_if_done(state: State, tag: int, join: PendingJoin) -> None:
    if all(seed.is_done for seed in join.seeds.values()):
        _complete_join(state, tag, join)
        del state.pending_joins[tag]
        state.schedule.cancel((TimerKind.JOIN, tag))


def _complete_join(state: State, tag: int, join: PendingJoin) -> None:
    if not join.is_completed:
        join.is_completed = True
        answered_count = sum(seed.has_answered for seed in join.seeds.values())
        state.effects.append(Completed(tag, answered_count))
