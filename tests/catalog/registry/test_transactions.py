"""Transactions: all steps or none, each seeing those before it."""

from __future__ import annotations

from copy import deepcopy

import pytest

from catalog._registry.keys.part import LOCK_DELAYED, NOT_HOLDER, UNKNOWN_KEY, Keys
from catalog._registry.services.checks import Status
from catalog._registry.services.part import UNKNOWN_CHECK, UNKNOWN_NODE, UNKNOWN_SERVICE
from catalog._registry.services.values import CheckState, Node, Service
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import (
    Acquire,
    CreateSession,
    DeleteKey,
    DeregisterNode,
    DestroySession,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadCheck,
    ReadKey,
    ReadNode,
    ReadService,
    ReadTree,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Step,
)
from catalog._registry.transactions import Outcome, Transactions
from catalog.errors import Refusal
from catalog.limits import VALUE_BYTES_MAX
from tests.catalog.registry.steps import health, write
from tests.catalog.stores import Store

NODE = Node("n1", "10.0.0.1")


def transact(store: Store, steps: list[Step]) -> Outcome:
    return store.do(Transactions.apply, tuple(steps))


@pytest.fixture
def full() -> Store:
    """A registry with data in every table."""
    write(
        registry := Store(),
        RegisterNode(NODE),
        health("n1", Status.PASSING),
        RegisterService("n1", Service("web")),
        CreateSession(SessionRecord("s", "n1")),
        Acquire("lock", b"1", "s"),
        PutKey("a", b"2"),
    )
    return registry


def test_all_steps_are_one_entry(full: Store) -> None:
    """Each step has a result, and sees the effects of the earlier steps."""
    steps_and_value_counts: list[tuple[Step, int]] = [
        (ExpectIndex("a", 6), 1),
        (ExpectHolder("lock", "s"), 1),
        (ExpectAbsent("new"), 0),
        (PutKey("new", b"3"), 1),
        (ReadKey("new"), 1),
        (DeleteKey("new"), 0),
        (ReadKey("new", required=False), 0),
        (ReadTree(""), 2),
        (ReadNode("n1"), 1),
        (ReadService("n1", "web"), 1),
        (RegisterCheck("n1", CheckState("c", Status.PASSING), "web"), 1),
        (ReadCheck("n1", "c"), 1),
    ]
    answer = transact(full, [step for step, _ in steps_and_value_counts])

    assert answer.ok
    for (step, value_count), part in zip(steps_and_value_counts, answer.parts, strict=True):
        assert value_count == len(part.values), step
    assert b"" == answer.parts[3].values[0].value
    assert b"3" == answer.parts[4].values[0].value
    assert answer.parts[10].values == answer.parts[11].values
    assert full.read(Keys.get, "new").value is None


def test_nothing_remains_of_a_transaction_that_fails(full: Store) -> None:
    """All tables are rolled back, also those of the indexes, so no reader gets an answer."""
    before = deepcopy(full.state)
    answer = transact(
        full,
        [
            PutKey("a", b"9"),
            DeleteKey("", recurse=True),
            DestroySession("s"),
            RegisterNode(Node("n2", "h")),
            DeregisterNode("n1"),
            PutKey("a", b"3", cas=77),
            ReadKey("gone"),
        ],
    )

    assert Refusal.CONFLICT == answer.code
    assert answer.detail.startswith("step 6 of 7: key 'a'")
    refused = [number for number, part in enumerate(answer.parts) if not part.ok]
    assert [5, 6] == refused
    assert not any(part.values for part in answer.parts)
    assert before == full.state


def test_a_lock_can_change_holders_within_a_transaction(full: Store) -> None:
    """One transaction can end a session without a delay and acquire its lock."""
    write(full, CreateSession(SessionRecord("t", "n1", lock_delay=0)), Acquire("k", b"", "t"))
    answer = transact(full, [DestroySession("t"), DeleteKey("k"), Acquire("k", b"", "s")])

    assert answer.ok
    assert full.read(Keys.get, "k").value.lock_index == 2


def test_lock_delay_applies_within_a_transaction(full: Store) -> None:
    """The session's lock-delay is active from the step that ends it."""
    write(full, CreateSession(SessionRecord("t", "n1")))
    answer = transact(full, [DestroySession("s"), Acquire("lock", b"", "t")])

    assert LOCK_DELAYED == answer.code
    assert full.read(Keys.get, "lock").value.session == "s"


@pytest.mark.parametrize(
    ("step", "refusal"),
    [
        (ReadKey("x"), UNKNOWN_KEY),
        (ReadNode("x"), UNKNOWN_NODE),
        (ReadService("n1", "x"), UNKNOWN_SERVICE),
        (ReadCheck("n1", "x"), UNKNOWN_CHECK),
        (ExpectIndex("a", 5), Refusal.CONFLICT),
        (ExpectHolder("a", "s"), NOT_HOLDER),
        (ExpectAbsent("a"), Refusal.CONFLICT),
    ],
)
def test_a_missing_value_fails_the_transaction(full: Store, step: Step, refusal: str) -> None:
    """A failed read or condition fails it, here without a log entry."""
    assert step.reads_only
    assert refusal == full.read(Transactions.read, (step,)).code


def test_reads_fail_once_the_result_is_too_large(full: Store) -> None:
    """The read that exceeds the limit still succeeds, and so do writes."""
    write(full, PutKey("big", bytes(VALUE_BYTES_MAX)))
    answer = transact(full, [*[ReadKey("big")] * 9, PutKey("a", b"")])

    assert [part.code for part in answer.parts] == [""] * 8 + [Refusal.TOO_LARGE, ""]


def test_without_values_only_a_failure_returns_step_outcomes(store):
    """A success needs no outcome for each step."""
    done = store.do(Transactions.apply, (PutKey("k", b"v"),), values=False)
    assert (done.ok, done.parts) == (True, ())
    assert store.do(Transactions.apply, (ExpectAbsent("k"),), values=False).code == "conflict"
