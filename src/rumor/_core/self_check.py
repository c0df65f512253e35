"""Self-check: a member detects that it is only partly reachable and reports the likely cause.

SWIM keeps such a member in the cluster, so nothing else reveals the fault. Each :class:`Fault` has
a sign, and an observation that disproves it. After :data:`SIGNS_MIN` signs in a row the user gets
``Unreachable`` about the member itself, and ``Reachable`` when all faults are disproved.

A failed stream alone is no sign, because the other member may be dead or cut off. The caller
therefore reports the failure in a datagram, and the other member confirms it:

    caller                          other
      │ stream ──────── ✗             │
      │ StreamFailed ───────────────► │    a sign that streams do not reach the other
      │ ◄──── StreamFailed(is_answer) │    a sign that the caller cannot open streams

Either end may be at fault, so these signs must come from several members. While there is such a
sign, a stream is tried in each exchange interval, which confirms or disproves it. Both datagrams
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

SIGNS_MIN = 6
"""Signs in a row that prove a fault. Fewer occur by chance where a third of all packets is lost."""

WITNESSES_MIN = 3
"""Members with which streams must have failed; in a smaller cluster most others."""

CALM_INTERVALS = 12
"""Exchange intervals without a sign before a reported fault of streams can be disproved. Streams to
some members may work all the time, as when a firewall stands between two groups."""


def on_stream_failed(state: State, name: Name | None) -> None:
    """Tell a live member that a stream to it has failed."""
    if name is not None and is_live(state, name):
        _send(state, state.members.view[name].address, name, is_answer=False)


def on_report(state: State, source: Address, report: StreamFailed) -> None:
    """Count a stream that failed although datagrams pass."""
    if not is_live(state, report.source):
        return
    if not report.is_answer:
        _send(state, source, report.source, is_answer=True)
    fault = Fault.STREAMS_OUT if report.is_answer else Fault.STREAMS_IN
    witnesses = min(WITNESSES_MIN, state.members.others // 2 + 1)
    note_sign(state, fault, report.source, witnesses=witnesses)


def on_exchange_completed(state: State, fault: Fault) -> None:
    """Clear a stream fault, unless it was reported and there is recent evidence of it."""
    calm = CALM_INTERVALS * state.config.exchange_interval * exchange_scale(state.members.size)
    if fault not in state.faults or state.now > state.faults[fault] + calm:
        disprove(state, fault)


def note_sign(state: State, fault: Fault, witness: Name, *, witnesses: int = 1) -> None:
    """Count a sign of a fault, which needs signs from this many different members."""
    if fault in state.faults:
        state.faults[fault] = state.now
        return
    signs = state.signs.setdefault(fault, Counter())
    signs[witness] += 1
    if signs.total() >= SIGNS_MIN and len(signs) >= witnesses:
        state.faults[fault] = state.now
        state.effects.append(Unreachable(state.members.myself, fault.value))


def disprove(state: State, fault: Fault) -> None:
    """Forget the signs of a fault, and notify the user if it was the last one."""
    if fault in state.signs:
        del state.signs[fault]
    if fault in state.faults:
        del state.faults[fault]
        if not state.faults:
            state.effects.append(Reachable(state.members.myself))


def forget_if_alone(state: State) -> None:
    """Discard all evidence if no other member is alive: the last one may have been at fault."""
    if not state.members.others:
        for fault in list(state.signs):
            disprove(state, fault)


def _send(state: State, to: Address, recipient: Name, *, is_answer: bool) -> None:
    """Send ``StreamFailed`` with as many counts as fit, chosen at random."""
    message = StreamFailed(state.me, is_answer)
    data = state.encode(message)
    room = state.datagram_room - len(data)
    counts = state.ledger.counts
    items: list[bytes] = []
    for count in state.random.sample(counts, len(counts)):
        item = state.encode(count)
        room -= len(item)
        if room < 0:
            break
        items.append(item)
    state.effects.append(Send(to, recipient, message, data, tuple(items)))
