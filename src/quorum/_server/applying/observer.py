"""Lets `quorum.testing.simulate` see what a server does with its state machine.

A server with an observer does nothing that depends on real time, so its run is deterministic for a
given seed: its state machine gets no thread, and the observer replaces digest comparison.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any, Protocol

from quorum._core.messages import Entries, Index
from quorum._machine.state_machine import StateMachine


class Observer(Protocol):
    """Sees each change of one server's state machine before any caller does. It must not raise."""

    def applied(self, machine: StateMachine, entries: Entries, results: Sequence[Any]) -> None:
        """Note entries of any kind that the server has applied."""
        ...

    def restored(self, machine: StateMachine, index: Index) -> None:
        """Note the snapshot that the state machine has restored."""
        ...


OBSERVER: ContextVar[Observer | None] = ContextVar("observer", default=None)
"""The observer of the server that this task opens."""
