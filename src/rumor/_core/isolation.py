"""Isolation: a member that received nothing does not trust its own accusations.

Lifeguard's local health (:mod:`rumor._core.awareness`) makes a member slower to accuse when it is
itself slow. But a member that is cut off, or whose machine was suspended, still accuses all others
in the end. When it returns it must not persuade the others, who stayed connected. Two rules prevent
this:

- If nothing at all has arrived between the ping and the end of the period, neither an ack nor a
  nack of a helper, the accusation implicates our own link as much as the target. We suspect the
  target, but *withhold* the accusation: only the suspect gets it. The same holds for a death if
  nothing has arrived since the suspicion began. As soon as another member says that the accused is
  alive, the accusation is withdrawn.
- The suspects could not refute while we were isolated, so their timeouts restart when traffic or
  the process resumes.

Two members that are isolated together hear each other. A rule on the receiving side covers this
case: a reported death is first treated as a suspicion (:mod:`rumor._core.updates`).
"""

from __future__ import annotations

from rumor._core.probe import send_indirect_probes
from rumor._core.state import State, TimerKind

SILENCE_MIN = 2
"""Protocol periods without any message that count as isolation; a connected member receives about
two messages in each. Only the answer to its own probe is certain, so the periods are those that
local health has stretched."""


def on_message(state: State) -> None:
    """Record that a message arrived. After an isolation, restart the suspicion timeouts.

    Each timeout restarts only once, so crashes are detected even where messages are rare.
    """
    silence = state.now - state.last_peer_contact
    state.last_peer_contact = state.now
    period = state.awareness.scale * state.config.probe_interval
    if state.suspicions and silence > SILENCE_MIN * period:
        for name, suspicion in state.suspicions.items():
            if not suspicion.is_extended:
                suspicion.is_extended = True
                _restart_suspicion_timer(state, name, state.now)


def on_late_step(state: State, pause: float) -> None:
    """Note that this process, or its machine, did not run for longer than a protocol period.

    A probe that waits for its helpers asks again, because their responses may have been lost. Each
    suspicion timeout restarts.

    Both happen only once, so a member that pauses again and again still detects crashes. Later
    pauses only postpone a suspicion timeout by their `pause` seconds.
    """
    probe = state.probe
    if probe is not None and not probe.was_paused and (TimerKind.ACK, 0) not in state.schedule:
        probe.was_paused = True
        probe.helpers.clear()
        send_indirect_probes(state)
    for name, suspicion in state.suspicions.items():
        postponed = min(suspicion.started_at + pause, state.now)
        _restart_suspicion_timer(state, name, postponed if suspicion.was_paused else state.now)
        suspicion.was_paused = True


def _restart_suspicion_timer(state: State, name: str, started: float) -> None:
    """Count the timeout of a suspicion from this time."""
    suspicion = state.suspicions[name]
    suspicion.started_at = started
    state.schedule.set((TimerKind.SUSPICION, name), suspicion.deadline)
