"""Tests of `rumor.testing.simulate`, which runs an application under faults."""

from __future__ import annotations

import pytest
import trio

from rumor import Failed, Joined, Left, Overloaded, Suspected
from rumor.testing import SimulationFailed, simulate


class Presence:
    """Tracks the online members by its agent's events."""

    def __init__(self):
        self.online = set()

    async def run(self, agent):
        async with agent.subscribe() as events:
            async for event in events:
                self.hear(event)

    def hear(self, event):
        match event:
            case Joined(member):
                self.online.add(member.name)
            case Failed(member) | Left(member):
                self.online.discard(member.name)


def everybody_is_seen(running):
    for name, presence in running.items():
        assert presence.online == set(running), f"{name} sees {sorted(presence.online)}"


@pytest.mark.long
def test_an_application_that_handles_all_events_converges():
    """Its view converges after any faults."""
    simulate(Presence, outcome=everybody_is_seen, seeds=range(5))


@pytest.mark.long
def test_an_application_that_forgets_an_event_is_found():
    """An application that treats suspects as gone must also handle their recovery."""

    class Forgetful(Presence):
        def hear(self, event):
            super().hear(event)
            if isinstance(event, Suspected):
                self.online.discard(event.member.name)

    with pytest.raises(SimulationFailed, match=r"Outcome: AssertionError .*: m\d sees ") as caught:
        simulate(Forgetful, outcome=everybody_is_seen)
    assert " s  all faults have ended" in str(caught.value)
    assert "repeat it: SIMULATE_SEED=" in str(caught.value)
    with pytest.raises(SimulationFailed) as two:
        simulate(Forgetful, outcome=everybody_is_seen)
    assert str(caught.value) == str(two.value)


def test_an_application_that_raises_is_found():
    """The exception ends the run immediately."""

    class Broken(Presence):
        def hear(self, event):
            match event:
                case Failed():
                    raise LookupError("who was that?")

    with pytest.raises(SimulationFailed, match=r"LookupError in hear, .*: who was that"):
        simulate(Broken, outcome=everybody_is_seen)


def test_one_seed_can_be_repeated(monkeypatch):
    """The environment variable in the error selects the seed."""
    monkeypatch.setenv("SIMULATE_SEED", "3")
    starts = []

    class Counted(Presence):
        async def run(self, agent):
            starts.append(trio.current_time())
            await super().run(agent)

    simulate(Counted, outcome=everybody_is_seen, seeds=[])

    assert len(starts) >= 5


def test_the_outcome_may_be_omitted():
    """As in the other two simulations."""
    assert simulate(Presence, seeds=[1], seconds=0, members=1)["completed"] == 1


def test_a_failed_outcome_names_the_error_that_keeps_ending_an_application():
    """An expected error is otherwise never shown."""

    class Refused:
        async def run(self, agent):
            raise Overloaded("too many")

    with pytest.raises(SimulationFailed, match="an application ended with Overloaded in run"):
        simulate(Refused, outcome=lambda _running: False, seeds=[1], seconds=0, members=1)
