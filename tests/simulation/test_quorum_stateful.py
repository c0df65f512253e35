"""`quorum.testing.stateful`: hypothesis breaks the cluster, and shrinks what fails."""

from __future__ import annotations

import pytest
from hypothesis import Phase, settings
from hypothesis.stateful import invariant, rule, run_state_machine_as_test
from hypothesis.strategies import integers

from quorum import CommandFailed, CommandMachine
from quorum.testing.stateful import ClusterRules

EXAMPLES = settings(max_examples=30, stateful_step_count=15, deadline=None)


class Counter(CommandMachine):
    """The smallest machine."""

    def __init__(self):
        self.total = 0

    def command(self, entry):
        self.total += int(entry.payload)
        return self.total

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, snapshot):
        self.total = int(snapshot)


class Counting(ClusterRules):
    """A model as simple as can be: each command happens once."""

    machine = Counter

    def __init__(self):
        super().__init__()
        self.total = 0

    @rule(number=integers(1, 9))
    def add(self, number):
        self.total += number
        assert self.propose(b"%d" % number) == self.total

    @rule()
    def add_nonsense(self):
        with pytest.raises(CommandFailed, match="ValueError"):
            self.propose(b"x")

    @invariant()
    def nobody_is_ahead(self):
        assert all(each.total <= self.total for each in self.machines)


@pytest.mark.long
def test_a_sound_machine_is_like_its_model():
    """The results match the model under crashes and partitions."""
    run_state_machine_as_test(Counting, settings=EXAMPLES)


def test_a_machine_that_forgets_is_found():
    """The error tells the story, as rules and faults that can be typed in."""

    class Forgetful(Counter):
        def restore(self, snapshot):
            self.total = 0

    class Forgetting(Counting):
        machine = Forgetful

    once = settings(EXAMPLES, phases=[Phase.generate])  # to make the story short takes long
    with pytest.raises(AssertionError, match="State Machine Safety") as caught:
        run_state_machine_as_test(Forgetting, settings=once)
    assert "state.add(number=" in "\n".join(caught.value.__notes__)
