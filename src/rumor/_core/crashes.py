"""Crash detection: each member holds an idle stream to its successor in the ring of names.

When a process dies, its host closes its sockets. A pause, a lost packet or a firewall rule does not
close an idle stream. So the end of the stream starts a *check*, which needs none of SWIM's long
timeouts. JGroups (``FD_SOCK``) and Hazelcast use the same signal.

    monitor                       successor
      │ StreamPing ───────────────► │    answered; both ends keep the stream open
      │ ◄────────────── stream ends ✗
      │ StreamPing ──────────────── ✗    refused; the next successor is tried, until one answers
      │ Ping ────────────────────── ✗    no ack

The monitor then suspects the members that refused, in the name of :data:`CRASHED`. Every member
*verifies* such an accusation: it pings the accused, and declares it dead after ``probe_timeout``.
The ordinary suspicion runs meanwhile, so abandoning a check or a verification only costs time.

A wrong accusation is worse than a slow one, hence these rules:

1. Only the end of an established stream starts a check. Firewalls refuse connections, too.
2. An ack cancels the check. An isolated monitor accuses nobody, unless the cluster has only
   two members.
3. Every receiver verifies the verdict itself, so it is never withheld.
4. A refutation ends the check. Otherwise the member would be accused again and again.
5. A stream is redialed at most once per protocol period, because a proxy may close each one.
6. The driver sends nothing on the stream, not even TCP keepalives, which a firewall could answer
   with a reset. It closes the stream in forked children, which would keep it open.
7. Local health stretches the short timeouts, too.
"""

from __future__ import annotations

from math import inf

from attrs import evolve

from rumor._core.broadcasts import Priority
from rumor._core.effects import SendRequest
from rumor._core.messages import (
    CRASHED,
    RUN_ID_BITS,
    Address,
    Dead,
    Gossip,
    Health,
    Name,
    Peer,
    Ping,
    RunId,
    StreamPing,
    Suspect,
)
from rumor._core.state import State, TimerKind
from rumor._core.updates import on_update, replace_record

RENEW_PERIODS = 60
"""Protocol periods after which the stream is replaced, before a NAT forgets it."""

RETRY_PERIODS = 10
"""Protocol periods until the next attempt if no stream could be held."""

ACK_FRACTION = 0.2
"""The fraction of the probe timeout for which the monitor waits for an ack before it accuses."""

SKIPPED_MAX = 8
"""The limit on consecutive members that a monitor skips. It bounds the monitors per member."""


def monitorable(me: Peer) -> Peer:
    """Return the record of a process that lets others detect its crash.

    The flag is the bit above the random bits of the run ID. It is in the record because a check
    also reaches members to which the monitor never had a stream.
    """
    return evolve(me, run_id=1 << RUN_ID_BITS | me.run_id % (1 << RUN_ID_BITS))


def is_monitorable(peer: Peer) -> bool:
    """Return true if the record is a result of :func:`monitorable`."""
    return peer.run_id >> RUN_ID_BITS == 1


# --- the monitor ------------------------------------------------------------------------------


def monitor_successor(state: State) -> None:
    """Move the stream if another process is now the one to monitor."""
    monitor = state.monitor
    if state.holds_streams and monitor.changes != state.members.changes:
        monitor.changes = state.members.changes
        if _process_identity(_next_to_monitor(state)) != _process_identity(monitor.peer):
            monitor.check_deadline = -inf  # rule 4
            dial(state)


def dial(state: State) -> None:
    """Open a stream to the member to monitor, in place of the current one."""
    monitor = state.monitor
    peer = _next_to_monitor(state)
    if _process_identity(peer) != _process_identity(monitor.peer):
        monitor.redialed_at = -inf
    monitor.peer = peer
    monitor.ticket = None
    if peer is not None:
        monitor.ticket = state.next_sequence()
        ping = StreamPing(peer.name)
        state.effects.append(SendRequest(monitor.ticket, peer.address, peer.name, ping, hold=True))
        _dial_after(state, RENEW_PERIODS)


def on_stream_ended(state: State, ticket: int) -> None:
    """Begin a check by dialing again."""
    monitor = state.monitor
    if ticket != monitor.ticket:
        return
    if state.now < monitor.redialed_at + state.config.probe_interval:  # rule 5
        _dial_after(state, RETRY_PERIODS)
        return
    monitor.redialed_at = state.now
    monitor.check_deadline = state.now + _scaled_probe_timeout(state)
    dial(state)


def on_request_failed(state: State, ticket: int) -> None:
    """During a check, ping the member that refused a stream, and go on to the next one."""
    monitor = state.monitor
    if ticket != monitor.ticket or monitor.peer is None:
        return
    if state.now >= monitor.check_deadline:  # rule 1
        _dial_after(state, RETRY_PERIODS)
        return
    monitor.refusing_peers[monitor.peer.name] = monitor.peer
    monitor.refused_at = state.now
    monitor.check_deadline = state.now + _scaled_probe_timeout(state)
    _ping(state, monitor.peer)
    state.schedule.set(
        (TimerKind.CRASH_CHECK, 0), state.now + ACK_FRACTION * _scaled_probe_timeout(state)
    )
    dial(state)


def conclude_check(state: State) -> None:
    """Accuse the members that refused, once it is clear that this member is not cut off."""
    monitor = state.monitor
    if state.last_peer_contact >= monitor.refused_at or state.members.others == 1:  # rule 2
        for peer in monitor.refusing_peers.values():
            # If the member has refuted something or restarted since, this incarnation is outdated.
            accusation = _crash_accusation(peer)
            on_update(state, accusation)
            verify(state, accusation)
    elif state.now < monitor.check_deadline:
        count = state.config.tuning.gossip_nodes
        for peer in state.members.sample(count, state.random, without=monitor.refusing_peers):
            _ping(state, peer)
        state.schedule.set(
            (TimerKind.CRASH_CHECK, 0), state.now + ACK_FRACTION * _scaled_probe_timeout(state)
        )
        return
    monitor.refusing_peers.clear()
    monitor.changes = None


def on_ack(state: State, source: Name) -> None:
    """Cancel the check and the verification of a member that is evidently running (rule 2)."""
    state.schedule.cancel((TimerKind.CRASH_CONFIRMATION, source))
    monitor = state.monitor
    if source in monitor.refusing_peers:
        monitor.refusing_peers.clear()
        monitor.check_deadline = -inf
        monitor.changes = None


def _dial_after(state: State, periods: int) -> None:
    state.schedule.set((TimerKind.MONITOR, 0), state.now + periods * state.config.probe_interval)


def _next_to_monitor(state: State) -> Peer | None:
    if state.has_left:
        return None
    skipped = 0
    for peer in state.members.ring():
        if _seems_crashed(state, peer.name):
            skipped = 0
        elif is_monitorable(peer):
            return peer
        elif (skipped := skipped + 1) > SKIPPED_MAX:
            break
    return None


def _process_identity(peer: Peer | None) -> tuple[Name, Address, RunId] | None:
    return None if peer is None else (peer.name, peer.address, peer.run_id)


# --- every member -----------------------------------------------------------------------------


def verify(state: State, accusation: Suspect | Dead) -> None:
    """Ping a suspect that is said to have crashed, and pass the accusation on (rule 3)."""
    name = accusation.name
    suspicion = state.suspicions.get(name)
    if accusation.accuser != CRASHED or suspicion is None or suspicion.is_crash:
        return
    peer = state.members.view[name]
    if accusation.incarnation != peer.incarnation or not is_monitorable(peer):
        return
    suspicion.is_crash = True
    _ping_suspect(state, peer)
    state.backlog.put(name, state.encode(_crash_accusation(peer)), Priority.DEATH)
    state.monitor.has_crash_gossip = True


def on_pause(state: State) -> None:
    """Restart all verifications, because their acks may have been lost in this member's pause."""
    for name in state.suspicions:
        if _seems_crashed(state, name) and (TimerKind.CRASH_CONFIRMATION, name) in state.schedule:
            _ping_suspect(state, state.members.view[name])


def declare_dead(state: State, name: Name) -> None:
    """End a verification that no ack has cancelled, unless the suspicion was refuted."""
    suspicion = state.suspicions.get(name)
    if suspicion is not None and suspicion.is_crash:
        replace_record(state, evolve(state.members.view[name], health=Health.DEAD, accuser=CRASHED))
        state.monitor.has_crash_gossip = True


def gossip_to_next_survivor(state: State) -> None:
    """Gossip crashes along the ring: after a mass crash, random gossip reaches few."""
    if state.monitor.has_crash_gossip:
        state.monitor.has_crash_gossip = False
        survivors = (peer for peer in state.members.ring() if not _seems_crashed(state, peer.name))
        if (peer := next(survivors, None)) is not None:
            state.send(peer.address, Gossip(), recipient=peer.name)


def _ping_suspect(state: State, peer: Peer) -> None:
    _ping(state, peer, _crash_accusation(peer))
    state.schedule.set(
        (TimerKind.CRASH_CONFIRMATION, peer.name), state.now + _scaled_probe_timeout(state)
    )


def _crash_accusation(peer: Peer) -> Suspect:
    return Suspect(peer.name, peer.incarnation, CRASHED)


def _seems_crashed(state: State, name: Name) -> bool:
    suspicion = state.suspicions.get(name)
    return name in state.monitor.refusing_peers or (suspicion is not None and suspicion.is_crash)


def _scaled_probe_timeout(state: State) -> float:
    return state.awareness.scale * state.config.probe_timeout  # rule 7


def _ping(state: State, peer: Peer, *items: Suspect) -> None:
    """Send a ping without other gossip, whose transmissions are saved for the living."""
    ping = Ping(state.next_sequence(), state.me, peer.name)
    state.send_items(peer.address, peer.name, *items, message=ping)
