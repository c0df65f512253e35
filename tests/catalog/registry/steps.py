"""Applies the steps of transactions to a `Store`, for tests whose writes are values."""

from __future__ import annotations

from catalog._registry.services.checks import GOSSIP_CHECK, Status
from catalog._registry.services.values import CheckState
from catalog._registry.steps import ReadKey, RegisterCheck, Step
from catalog._registry.transactions import Outcome, Transactions
from tests.catalog.stores import Store


def write(store: Store, *steps: Step, at: float | None = None) -> list[Outcome]:
    """Apply each step as a command of its own, optionally at a cluster time."""
    store.time = store.time if at is None else at
    return [store.do(Transactions.apply, (step,)) for step in steps]


def undo(store: Store, *steps: Step) -> None:
    """Apply steps that succeed, in a transaction that fails afterwards."""
    outcome = store.do(Transactions.apply, (*steps, ReadKey("no such key")))
    assert [part.ok for part in outcome.parts] == [True] * len(steps) + [False]


def health(node: str, status: Status) -> RegisterCheck:
    """Return the step that sets the health of a node, as gossip does."""
    return RegisterCheck(node, CheckState(GOSSIP_CHECK, status))
