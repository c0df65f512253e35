"""Tests of `check_machine`: what differs between replicas is found, and named."""

from __future__ import annotations

import time
from functools import partial
from typing import Any

import pytest
from attrs import define, field

from quorum import command
from quorum._objects.commands import encode
from quorum.errors import MachineFailed
from quorum.lowlevel import Replicated, StateMachine
from quorum.testing import check_machine

pytestmark = pytest.mark.long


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
    def order(self) -> None:
        """Take the first of a set."""
        self.seen.append(next(iter(self.words)))


HONEST = [encode(Suspect.add, word) for word in "abcdefgh"]


class Shared(StateMachine):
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


def test_the_first_command_that_diverges_is_named():
    """The command that depends on set order is named, not earlier ones that only use sets."""
    commands = [*HONEST, encode(Suspect.order), encode(Suspect.clock)]
    with pytest.raises(MachineFailed, match=r"after .*order.* two replicas differ"):
        check_machine(partial(Replicated, Suspect()), commands)


def test_state_that_is_in_no_snapshot_is_found():
    """One of the processes goes through snapshots."""
    with pytest.raises(MachineFailed, match=r"after b'2' two replicas differ.* no snapshot has"):
        check_machine(Shared, [b"1", b"2", b"3"])
