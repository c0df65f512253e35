"""The failure detector: one probe in each protocol period (SWIM §3.1, §4.3; Lifeguard).

    member                    helper                    target
      │ Ping ────────────────────────────────────────────► │    directly; wait for probe_timeout
      │ PingRequest ─────────► │ Ping ───────────────────► │    then through k helpers
      │                        │ ◄──────────────────── Ack │
      │ ◄────────────────── Ack│                           │    relayed; or, after 80 % of the
      │ ◄───────────────── Nack│                           │    helper's timeout, a nack
      │ StreamPing ──────────────────────────────────────► │    and at the same time over a stream

Targets are taken from a shuffled list, not chosen at random each time. This bounds the time until a
failure is detected (§4.3). A target that has not answered at the end of the period is suspected. A
response over a stream also counts, as in memberlist, so blocking UDP alone does not get a member
declared dead. A member with poor local health lengthens its probe interval and its probe timeout.
"""

from __future__ import annotations

from rumor._core import anti_entropy, reachability, self_check
from rumor._core.coordinates import is_valid_coordinate
from rumor._core.effects import SendReply, SendRequest
from rumor._core.messages import (
    Ack,
    Address,
    Nack,
    Name,
    Peer,
    Ping,
    PingRequest,
    Reply,
    StreamAck,
    StreamPing,
)
from rumor._core.state import Fault, Probe, Relay, State, TimerKind, is_live
from rumor._core.updates import accuse

NACK_FRACTION = 0.8
"""A helper sends its nack after this fraction of its probe timeout, so that the nack arrives before
the period ends in which it was asked (Lifeguard)."""

COORDINATE_EVERY = 4
"""One ack in this many carries the network coordinate, which changes slowly and would be most of an
ack."""

DEFERRABLE_TIMERS = ((TimerKind.COMPARE, 0), (TimerKind.RECONNECT, 0))
"""Timers that may be late by a period while all members are alive."""


def begin_period(state: State) -> None:
    """End the protocol period, and begin the next one with a ping to the next target."""
    if state.probe is not None:
        _on_probe_failed(state, state.probe)
    if state.has_left:
        return
    scale = state.awareness.scale
    config = state.config
    state.schedule.set((TimerKind.PROBE, 0), state.now + scale * config.probe_interval)
    target = _next_target(state)
    if target is None:
        state.awareness.improve()  # a member that is alone cannot recover through probes
        return
    if scale == 1 and state.members.size == len(state.members):
        _coalesce_timers(state)
    state.counts.probes += 1
    peer = state.members.view[target]
    probe = Probe(state.next_sequence(), target, peer.address, peer.run_id, state.now, scale)
    state.probe = probe
    state.schedule.set((TimerKind.ACK, 0), state.now + scale * config.probe_timeout)
    ping = Ping(probe.sequence, state.me, target, anti_entropy.fingerprint_for_ping(state))
    state.send(peer.address, ping, recipient=target)


def _coalesce_timers(state: State) -> None:
    """Let timers that are not urgent share the next period's wake-up, which saves CPU time."""
    end = state.now + state.config.probe_interval
    for timer in DEFERRABLE_TIMERS:
        if state.now < state.schedule.due(timer) < end:
            state.schedule.set(timer, end)
            state.schedule.set((TimerKind.PROBE, 0), end)  # so that it fires after them


def send_indirect_probes(state: State) -> None:
    """Ask k others to ping the target, because this member's own link may be bad (§3.1)."""
    probe = state.probe
    config = state.config
    assert probe is not None
    target = state.members.get(probe.target)
    if target is None:
        return
    for helper in _choose_helpers(state, probe.target):
        probe.helpers[helper.name] = False
        request = PingRequest(probe.sequence, state.me, probe.target, target.address)
        state.send(helper.address, request, recipient=helper.name)
    if config.tuning.stream_probe:
        probe.ticket = state.next_sequence()
        ping = StreamPing(probe.target)
        state.effects.append(SendRequest(probe.ticket, target.address, probe.target, ping))
    # If this process was paused after the ping, extend the period so the helpers can answer.
    end = max(
        probe.started_at + probe.scale * config.probe_interval,
        state.now + probe.scale * (config.probe_interval - config.probe_timeout),
    )
    state.schedule.set((TimerKind.PROBE, 0), end)


def _choose_helpers(state: State, target: Name) -> list[Peer]:
    """Choose helpers that are not suspected, and prefer those that owe no answer.

    After a mass failure the survivors thus find each other, and share what they have detected.
    """
    count = state.config.tuning.indirect_probes
    unresponsive = state.awareness.pending_penalties
    excluded = {target, *state.suspicions}
    helpers = state.members.sample(count, state.random, without={*excluded, *unresponsive})
    if unresponsive and len(helpers) < count:
        excluded.update(helper.name for helper in helpers)
        helpers += state.members.sample(count - len(helpers), state.random, without=excluded)
    return helpers


def on_ping(state: State, source: Address, ping: Ping) -> None:
    """Answer a ping at the address that it came from."""
    if ping.target == state.me:
        state.awareness.record_alive(ping.source)
        self_check.clear_fault(state, Fault.ADDRESS)
        has_coordinate = ping.sequence % COORDINATE_EVERY == 0
        ack = Ack(ping.sequence, state.me, state.vivaldi.point if has_coordinate else None)
        state.send(source, ack, recipient=ping.source)
        if ping.fingerprint is not None:
            anti_entropy.on_fingerprint(state, ping.source, source, ping.fingerprint)


def on_ping_request(state: State, source: Address, request: PingRequest) -> None:
    """Ping the target on behalf of another member."""
    if len(state.relays) >= state.config.tuning.relays_max:
        state.counts.refused += 1
        return
    sequence = state.next_sequence()
    state.relays[sequence] = Relay(source, request.source, request.sequence, request.target)
    timeout = state.config.probe_timeout
    state.schedule.set((TimerKind.NACK, sequence), state.now + NACK_FRACTION * timeout)
    state.schedule.set((TimerKind.RELAY, sequence), state.now + state.config.probe_interval)
    ping = Ping(sequence, state.me, request.target)
    state.send(request.address, ping, recipient=request.target)


def on_ack(state: State, ack: Ack) -> None:
    """Complete the probe that an ack belongs to, or relay it."""
    state.awareness.record_alive(ack.source)
    self_check.clear_fault(state, Fault.DATAGRAMS)
    probe = state.probe
    if probe is not None and (probe.sequence, probe.target) == (ack.sequence, ack.source):
        state.probe = None
        state.schedule.cancel((TimerKind.ACK, 0))
        state.awareness.improve()
        if ack.relayed:
            reachability.on_indirect_answer(state, ack.source)
        else:
            reachability.on_direct_answer(state, ack.source)
            _record_round_trip(state, ack, state.now - probe.started_at)
        return
    relay = state.relays.get(ack.sequence)
    if relay is not None and relay.target == ack.source:
        relayed = Ack(relay.sequence, ack.source, relayed=True)
        state.send(relay.address, relayed, recipient=relay.source)
        state.schedule.cancel((TimerKind.NACK, ack.sequence))
        forget_relay(state, ack.sequence)


def _record_round_trip(state: State, ack: Ack, round_trip: float) -> None:
    """Update the distance to a member, and this member's network coordinate."""
    if ack.coordinate is None or not is_valid_coordinate(ack.coordinate):
        state.vivaldi.measure(ack.source, round_trip)
    else:
        state.coordinates[ack.source] = ack.coordinate
        state.vivaldi.observe(ack.source, ack.coordinate, round_trip)


def on_stream_ping(state: State, call: int) -> None:
    """Answer a ping over a stream."""
    state.effects.append(SendReply(call, StreamAck(state.me)))


def on_stream_ack(state: State, ticket: int, reply: Reply) -> None:
    """Complete the probe if its target answered over a stream before the period ended.

    It does not change the local health: this member is fast enough, but datagrams are lost.
    """
    probe = state.probe
    if (
        probe is not None
        and probe.ticket == ticket
        and isinstance(reply, StreamAck)
        and reply.source == probe.target
    ):
        state.probe = None
        state.counts.probes_by_stream += 1
        state.awareness.pending_penalties.pop(probe.target, None)
        self_check.record_evidence(state, Fault.DATAGRAMS, probe.target)
        reachability.on_indirect_answer(state, probe.target)
        # Pings carry the member list's fingerprint, but they are being lost. Use a stream instead.
        anti_entropy.compare_with(state, probe.target)


def on_nack(state: State, nack: Nack) -> None:
    """Note that a helper received the ping request: this member's own link works."""
    state.awareness.record_alive(nack.source)
    self_check.clear_fault(state, Fault.DATAGRAMS)
    probe = state.probe
    if probe is not None and probe.sequence == nack.sequence and nack.source in probe.helpers:
        probe.helpers[nack.source] = True


def send_nack(state: State, sequence: int) -> None:
    """Tell the member that asked for help that the target has not answered yet."""
    relay = state.relays[sequence]
    state.send(relay.address, Nack(relay.sequence, state.me), recipient=relay.source)


def forget_relay(state: State, sequence: int) -> None:
    """Forget a ping that was sent on behalf of another member."""
    del state.relays[sequence]
    state.schedule.cancel((TimerKind.RELAY, sequence))


def _next_target(state: State) -> Name | None:
    """Return the next living member; after a complete round, shuffle the list (§4.3).

    A helper that did not answer comes first: it may have died together with the last target. That
    does not hold while this member is slow, because the silence is then likely to be its own fault.
    """
    if state.awareness.score == 0:
        for name in state.awareness.pending_penalties:
            if name not in state.suspicions:
                return name
    for _ in range(2):
        while state.probe_order:
            name = state.probe_order.pop()
            if is_live(state, name):
                return name
        state.probe_order = state.members.live_names()
        state.random.shuffle(state.probe_order)
    return None


def _on_probe_failed(state: State, probe: Probe) -> None:
    """Note the answers that are missing, and suspect the target."""
    state.probe = None
    state.schedule.cancel((TimerKind.ACK, 0))
    target = state.members.get(probe.target)
    if target is None or not is_live(state, probe.target):
        return
    if (target.address, target.run_id) != (probe.address, probe.run_id):
        return  # it has moved or restarted, and the ping went to its former process
    state.counts.probes_failed += 1
    helpers = [name for name, has_answered in probe.helpers.items() if not has_answered]
    config = state.config
    if state.now > probe.started_at + probe.scale * config.probe_interval + config.probe_timeout:
        state.awareness.raise_score(1 + len(helpers))  # the probe ends late, so this member is slow
    else:
        state.awareness.record_failed_probe(
            probe.target, [helper for helper in helpers if is_live(state, helper)]
        )
    if not state.has_left:
        accuse(state, target.name, since=probe.started_at)
