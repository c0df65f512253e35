"""The rules of the papers alone, for measurements that are compared with published figures."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from attrs import evolve

from rumor._core import isolation, updates
from rumor._core.members import supersedes
from rumor._core.messages import Dead, Health, Peer, Suspect
from rumor._core.state import State
from tests.simulation.gossip.world import World


@contextmanager
def rules_of_the_papers(world: World) -> Iterator[None]:
    """Switch off what :mod:`rumor._core.isolation` adds to SWIM and Lifeguard, in this process."""
    replace_record, suspect = updates.replace_record, updates._on_suspect

    def spread_change(state: State, peer: Peer, **_: Any) -> None:
        replace_record(state, peer)

    def spread_accusation(state: State, update: Suspect, **_: Any) -> None:
        suspect(state, update)

    def believe(state: State, dead: Dead) -> None:
        current = state.members.get(dead.name)
        if current is not None and supersedes(dead.incarnation, Health.DEAD, current=current):
            peer = evolve(current, incarnation=dead.incarnation, health=Health.DEAD)
            replace_record(state, evolve(peer, accuser=dead.accuser))

    world.observer.expects_refutation = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(updates, "replace_record", spread_change)
        patch.setattr(updates, "_on_suspect", spread_accusation)
        patch.setattr(updates, "_on_dead", believe)
        patch.setattr(isolation, "on_message", lambda _: None)
        patch.setattr(isolation, "on_late_step", lambda *_: None)
        yield
