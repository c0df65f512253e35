"""Reachability: members that are alive, but do not answer this member directly.

If A reaches B, and B reaches C, but A does not reach C, the indirect probes of SWIM (§3.1) keep all
three in the cluster. That is correct, but it hides a broken link. This module counts the
consecutive probes that a member answered only through a helper or over a stream. It notifies the
user after several of them, and again after the next direct response. A suspect, in contrast, has
not answered at all.
"""

from __future__ import annotations

from rumor._core.effects import Reachable, Unreachable
from rumor._core.messages import Name
from rumor._core.state import State, is_live

INDIRECT_MIN = 3
"""Consecutive indirect answers that make a member unreachable. Fewer may be due to packet loss."""
RECENT_PROBES = 16
"""The number of probes of each member that `lost_probes` covers."""


def on_indirect_answer(state: State, name: Name) -> None:
    """Count a probe that was answered through a helper or over a stream."""
    if is_live(state, name):
        _note_probe(state, name, lost=True)
        state.indirect_answers[name] = state.indirect_answers.get(name, 0) + 1
        if state.indirect_answers[name] == INDIRECT_MIN:
            state.effects.append(Unreachable(state.members.view[name]))


def on_direct_answer(state: State, name: Name) -> None:
    """Note that a member answered a probe directly."""
    if name in state.recent_probes:
        _note_probe(state, name, lost=False)
    if state.indirect_answers and state.indirect_answers.pop(name, 0) >= INDIRECT_MIN:
        state.effects.append(Reachable(state.members.view[name]))


def unreachable(state: State) -> int:
    """Return the number of members that do not answer directly."""
    return sum(count >= INDIRECT_MIN for count in state.indirect_answers.values())


def lost_probes(state: State) -> dict[Name, tuple[int, int]]:
    """Return the numbers of lost and of all recent direct probes, for members with a lost one."""
    return {name: (sum(lost), len(lost)) for name, lost in state.recent_probes.items()}


def _note_probe(state: State, name: Name, *, lost: bool) -> None:
    recent = (*state.recent_probes.pop(name, ()), lost)[-RECENT_PROBES:]
    if any(recent):
        state.recent_probes[name] = recent
