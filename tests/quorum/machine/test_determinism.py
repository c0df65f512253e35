"""Tests of quorum.machine.determinism: what differs between replicas is found, and named."""

from __future__ import annotations

import random
import time
from functools import partial
from typing import Any

import pytest
from attrs import define, field

from quorum import Entries, MachineFailed, Replicated, command
from quorum.machine.commands import encode
from quorum.machine.determinism import Checked
from quorum.machine.state_machine import snapshot_bytes
from quorum.testing import check_machine


@define
class Suspect:
    """A machine with one deterministic command, and one for each kind of mistake."""

    seen: list[Any] = field(factory=list)
    words: set[str] = field(factory=set)

    @command
    def add(self, word: str) -> int:
        """Nothing is wrong with this, nor with a set as such."""
        self.words.add(word)
        self.seen.append(sorted(self.words))
        return len(self.words)

    @command
    def clock(self) -> None:
        """Look at the clock."""
        self.seen.append(time.time())

    @command
    def chance(self) -> float:
        """Throw dice; the state does not show it, the result does."""
        return random.random()

    @command
    def order(self) -> None:
        """Take the first of a set."""
        self.seen.append(next(iter(self.words)))


HONEST = [encode(Suspect.add, word) for word in "abcdefgh"]


def run(*payloads, first=1):
    """Consecutive commands."""
    size = len(payloads)
    return Entries(first, (1,) * size, (5,) * size, bytes(size), payloads)


class Shared:
    """A machine whose state is a class attribute, which no snapshot contains."""

    total = 0

    def apply(self, entries):
        """Count."""
        Shared.total += len(entries)
        return [Shared.total] * len(entries)

    def snapshot(self):
        """Do nothing."""
        return b""

    def restore(self, snapshot):
        """Forget."""
        Shared.total = 0


def test_the_first_command_that_differs_is_named():
    """The command that depends on set order is named, not earlier ones that only use sets."""
    commands = [*HONEST, encode(Suspect.order), encode(Suspect.clock)]
    with pytest.raises(MachineFailed, match=r"after .*order.* two replicas differ"):
        check_machine(partial(Replicated, Suspect()), commands)


def test_state_that_is_in_no_snapshot_is_found():
    """One of the processes goes through snapshots."""
    with pytest.raises(MachineFailed, match=r"after b'2' two replicas differ.* no snapshot has"):
        check_machine(Shared, [b"1", b"2", b"3"])


@pytest.mark.parametrize("every", [1, 3])
def test_servers_compare_through_the_log(every):
    """The comparison is independent of batching, and does not change the results."""
    one, other = (Checked(Replicated(Suspect()), every=every) for _ in range(2))
    results = one.apply(run(*HONEST))
    cut = [*other.apply(run(*HONEST[:3])), *other.apply(run(*HONEST[3:], first=4))]
    assert results == cut
    assert results == Replicated(Suspect()).apply(run(*HONEST))

    comparison = one.comparison()
    assert comparison is not None
    assert one.comparison() is None, "each digest is sent once"
    later = run(encode(Suspect.add, "z"), comparison, encode(Suspect.add, "y"), first=9)
    assert one.apply(later) == other.apply(later)
    assert one.apply(later)[1] is None


@pytest.mark.parametrize(
    ("culprit", "every", "words"),
    [
        (Suspect.clock, 1, r"since entry 9, .*entry 8,"),
        (Suspect.chance, 1, r"since entry 9, .*entry 8,"),
        (Suspect.clock, 4, r"since entry 12, .*entry 8,"),
    ],
)
def test_a_server_that_differs_stops_and_names_the_command(culprit, every, words):
    """The error names the command, or a short range that contains it."""
    one, other = (Checked(Replicated(Suspect()), every=every) for _ in range(2))
    for machine in (one, other):
        machine.apply(run(*HONEST, encode(culprit), *HONEST))
    comparison = one.comparison()
    assert comparison is not None
    with pytest.raises(MachineFailed, match=words):
        other.apply(run(comparison, first=18))


def test_a_restored_server_compares_only_its_own_digests():
    """Snapshots are those of the wrapped machine, and servers without digests skip the check."""
    one, late, never = (Checked(Replicated(Suspect()), every=every) for every in (1, 1, 0))
    one.apply(run(encode(Suspect.clock)))
    late.restore(snapshot_bytes(one))
    comparison = one.comparison()
    assert comparison is not None
    for machine in (late, never):
        assert [None] == machine.apply(run(comparison, first=2))
        assert machine.comparison() is None
    assert Replicated(Suspect()).snapshot() == never.snapshot()
