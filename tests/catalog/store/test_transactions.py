"""Transactions: all steps or none, each seeing those before it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from catalog.cluster.settings import SetAutopilotConfig
from catalog.config.autopilot import AutopilotConfig
from catalog.features.coordinates.table import SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.kv.commands import (
    LOCK_DELAYED,
    NOT_HOLDER,
    UNKNOWN_KEY,
    Acquire,
    DeleteKey,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadKey,
    ReadTree,
)
from catalog.registry.services.checks import Status
from catalog.features.services.commands import (
    UNKNOWN_CHECK,
    UNKNOWN_NODE,
    UNKNOWN_SERVICE,
    DeregisterNode,
    ReadCheck,
    ReadNode,
    ReadService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetNodeHealth,
)
from catalog.registry.services.values import CheckState, Node, Service
from catalog.features.sessions.table import CreateSession, DestroySession
from catalog.registry.sessions.values import SessionRecord
from catalog.store.command import Applied, Command, Refusal
from catalog.registry.transactions import Transaction
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]
NODE = Node("n1", "10.0.0.1")


@pytest.fixture
def full(registry: Registry, write: Write) -> Registry:
    """A registry with data in every table."""
    write(
        registry,
        RegisterNode(NODE),
        SetNodeHealth("n1", Status.PASSING),
        RegisterService("n1", Service("web")),
        CreateSession(SessionRecord("s", "n1")),
        Acquire("lock", b"1", "s"),
        PutKey("a", b"2"),
        SetCoordinates([Coordinate("n1", (0.0, 0.1))]),
    )
    registry.drain()
    return registry


def test_all_steps_are_one_entry(full: Registry, write: Write) -> None:
    """Each step has a result, and sees the effects of the earlier steps."""
    (answer,) = write(
        full,
        Transaction(
            [
                ExpectIndex("a", 6),
                ExpectHolder("lock", "s"),
                ExpectAbsent("new"),
                PutKey("new", b"3"),
                ReadKey("new"),
                DeleteKey("new"),
                ReadKey("new", required=False),
                ReadTree(""),
                ReadNode("n1"),
                ReadService("n1", "web"),
                RegisterCheck("n1", CheckState("c", Status.PASSING), "web"),
                ReadCheck("n1", "c"),
            ]
        ),
    )

    assert answer.ok
    assert [1, 1, 0, 1, 1, 0, 0, 2, 1, 1, 1, 1] == [len(part.values) for part in answer.parts]
    assert b"" == answer.parts[3].values[0].value
    assert b"3" == answer.parts[4].values[0].value
    assert answer.parts[10].values == answer.parts[11].values
    assert full.get("new") is None


def test_nothing_remains_of_a_transaction_that_fails(full: Registry, write: Write) -> None:
    """All tables are rolled back, and no reader is woken."""
    before = full.to_bytes()
    (answer,) = write(
        full,
        Transaction(
            [
                PutKey("a", b"9"),
                DeleteKey("", recurse=True),
                DestroySession("s"),
                RegisterNode(Node("n2", "h")),
                SetCoordinates([Coordinate("n2", (1.0, 1.0))]),
                SetAutopilotConfig(AutopilotConfig(voters_min=3)),
                DeregisterNode("n1"),
                PutKey("a", b"3", cas=77),
                ReadKey("gone"),
            ]
        ),
    )

    assert Refusal.CONFLICT == answer.refusal
    assert answer.detail.startswith("step 8 of 9: key 'a'")
    refused = [number for number, part in enumerate(answer.parts) if not part.ok]
    assert [7, 8] == refused
    assert not any(part.values for part in answer.parts)
    assert not full.drain()
    after = Registry()
    after.restore(before)
    write(after, DeleteKey("gone"))  # an entry that does nothing either
    assert after.to_bytes() == full.to_bytes()


def test_a_lock_passes_on_within_a_transaction(full: Registry, write: Write) -> None:
    """One transaction can end a session without a delay and acquire its lock."""
    write(full, CreateSession(SessionRecord("t", "n1", lock_delay=0)), Acquire("k", b"", "t"))
    (answer,) = write(
        full, Transaction([DestroySession("t"), DeleteKey("k"), Acquire("k", b"", "s")])
    )

    assert answer.ok
    assert full.get("k").lock_index == 2


def test_the_delay_holds_within_a_transaction(full: Registry, write: Write) -> None:
    """The session's lock-delay is active from the step that ends it."""
    write(full, CreateSession(SessionRecord("t", "n1")))
    (answer,) = write(full, Transaction([DestroySession("s"), Acquire("lock", b"", "t")]))

    assert LOCK_DELAYED == answer.refusal
    assert full.get("lock").session == "s"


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
def test_a_missing_value_fails_the_transaction(
    full: Registry, step: Command[Any], refusal: str
) -> None:
    """A failed read or condition fails it, here without a log entry."""
    transaction = Transaction([step])

    assert transaction.reads_only
    assert refusal is full.run(transaction).refusal
