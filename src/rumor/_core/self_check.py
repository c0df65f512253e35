"""Self-check: a member detects that it is only partly reachable and reports the likely cause.

SWIM keeps such a member in the cluster, so nothing else reveals the fault. Each :class:`Fault` has
a symptom, and an observation that clears it. After :data:`EVIDENCE_MIN` symptoms in a row the user
gets ``Unreachable`` about the member itself, and ``Reachable`` when all faults are cleared.

A failed stream alone is no evidence, because the other member may be dead or cut off. The caller
therefore reports the failure in a datagram, and the other member confirms it:

    caller                          other
      │ stream ──────── ✗             │
      │ StreamFailed ───────────────► │    evidence that streams do not reach the other
      │ ◄──── StreamFailed(is_answer) │    evidence that the caller cannot open streams

Either end may be at fault, so the evidence must come from several members. While there is
any, a stream is tried in each exchange interval, which confirms or disproves it. Both datagrams
carry counts of user events, so that a member without streams still learns which it has missed.

Only a complete exchange disproves them: its first messages are small, and can cross even a link
that drops large packets.
"""

from __future__ import annotations

from collections import Counter

from rumor._core.effects import Reachable, Send, Unreachable
from rumor._core.messages import Address, Name, StreamFailed
from rumor._core.state import Fault, State, is_live
from rumor._core.suspicion import exchange_scale

EVIDENCE_MIN = 6
"""Consecutive symptoms that prove a fault. Fewer occur by chance at 33 % packet loss."""

WITNESSES_MIN = 3
"""Members with which streams must have failed; in a smaller cluster most others."""

FAULT_CLEAR_INTERVALS = 12
"""Exchange intervals without new evidence before a reported stream fault can be cleared. Streams to
some members may work all the time, as when a firewall stands between two groups."""


def on_stream_failed(state: State, name: Name | None, address: Address) -> None:
    """Tell a live member that a stream to it has failed, unless it has a new address by now."""
    if name is not None and is_live(state, name) and state.members.view[name].address == address:
        _send_stream_failed(state, address, name, is_answer=False)


def on_report(state: State, source: Address, report: StreamFailed) -> None:
    """Count a stream that failed although datagrams pass."""
    if not is_live(state, report.source):
        return
    if not report.is_answer:
        _send_stream_failed(state, source, report.source, is_answer=True)
    fault = Fault.STREAMS_OUT if report.is_answer else Fault.STREAMS_IN
    witnesses = min(WITNESSES_MIN, state.members.others // 2 + 1)
    record_evidence(state, fault, report.source, witnesses=witnesses)


def on_exchange_completed(state: State, fault: Fault) -> None:
    """Clear a stream fault, unless it was reported and there is recent evidence of it."""
    clear_after = (
        FAULT_CLEAR_INTERVALS
        * state.config.tuning.exchange_interval
        * exchange_scale(state.members.size)
    )
    if fault not in state.faults or state.now > state.faults[fault] + clear_after:
        clear_fault(state, fault)


def record_evidence(state: State, fault: Fault, witness: Name, *, witnesses: int = 1) -> None:
    """Record evidence of a fault, and report it once enough different members are witnesses."""
    if fault in state.faults:
        state.faults[fault] = state.now
        return
    evidence = state.fault_evidence.setdefault(fault, Counter())
    evidence[witness] += 1
    if evidence.total() >= EVIDENCE_MIN and len(evidence) >= witnesses:
        state.faults[fault] = state.now
        state.effects.append(Unreachable(state.members.myself, fault.value))


def clear_fault(state: State, fault: Fault) -> None:
    """Discard the evidence of a fault, and notify the user if it was the last one."""
    if fault in state.fault_evidence:
        del state.fault_evidence[fault]
    if fault in state.faults:
        del state.faults[fault]
        if not state.faults:
            state.effects.append(Reachable(state.members.myself))


def clear_faults_if_alone(state: State) -> None:
    """Discard all evidence if no other member is alive: the last one may have been at fault."""
    if not state.members.others:
        for fault in list(state.fault_evidence):
            clear_fault(state, fault)


def _send_stream_failed(state: State, to: Address, recipient: Name, *, is_answer: bool) -> None:
    """Send ``StreamFailed`` with as many counts as fit, chosen at random."""
    message = StreamFailed(state.me, is_answer)
    data = state.encode(message)
    free_bytes = state.datagram_capacity - len(data)
    counts = state.event_ledger.counts
    items: list[bytes] = []
    for count in state.random.sample(counts, len(counts)):
        item = state.encode(count)
        free_bytes -= len(item)
        if free_bytes < 0:
            break
        items.append(item)
    state.effects.append(Send(to, recipient, message, data, tuple(items)))
