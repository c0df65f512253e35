"""Sessions and locks: who holds what, when a session ends, and who must wait then."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from catalog.features.kv.commands import (
    LOCK_DELAYED,
    LOCKED,
    NOT_HOLDER,
    Acquire,
    DeleteKey,
    PutKey,
    Release,
)
from catalog.registry.keys.values import FencingToken
from catalog.registry.services.checks import Status
from catalog.features.services.commands import (
    UNKNOWN_CHECK,
    UNKNOWN_NODE,
    DeregisterCheck,
    DeregisterNode,
    RegisterCheck,
    RegisterNode,
    SetCheck,
    SetNodeHealth,
)
from catalog.registry.services.values import CheckState, Node
from catalog.features.sessions.table import (
    CHECK_CRITICAL,
    UNKNOWN_SESSION,
    CreateSession,
    DestroySession,
)
from catalog.registry.sessions.values import Behaviour, SessionRecord
from catalog.store.command import Applied, Refusal
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]

A = SessionRecord("a", "n1", lock_delay=15)
B = SessionRecord("b", "n2", lock_delay=0)


@pytest.fixture
def held(registry: Registry, write: Write) -> Registry:
    """Two nodes with a session each; the first holds "lock"."""
    write(
        registry,
        RegisterNode(Node("n1", "10.0.0.1")),
        RegisterNode(Node("n2", "10.0.0.2")),
        SetNodeHealth("n1", Status.PASSING),
        SetNodeHealth("n2", Status.PASSING),
        CreateSession(A),
        CreateSession(B),
        Acquire("lock", b"a", "a"),
        stamp=1000,
    )
    return registry


def refusal(write: Write, registry: Registry, command: object, stamp: int = 1000) -> str | None:
    """Return why a command is refused."""
    (answer,) = write(registry, command, stamp=stamp)
    return answer.refusal


def test_a_lock_has_one_holder(held: Registry, write: Write) -> None:
    """Another session is refused; the holder may write again, and keeps its token."""
    assert LOCKED == refusal(write, held, Acquire("lock", b"b", "b"))

    (again,) = write(held, Acquire("lock", b"a2", "a"))
    (entry,) = again.values
    assert FencingToken("lock", 1, "a") == entry.token
    assert held.get("lock").value == b"a2"


def test_a_released_lock_is_free_at_once(held: Registry, write: Write) -> None:
    """There is no lock-delay after a release. The next holder's token is higher."""
    assert NOT_HOLDER == refusal(write, held, Release("lock", b"", "b"))
    assert refusal(write, held, Release("lock", b"done", "a")) is None
    assert (b"done", "") == (held.get("lock").value, held.get("lock").session)

    (answer,) = write(held, Acquire("lock", b"b", "b"))
    assert FencingToken("lock", 2, "b") == answer.values[0].token


def test_an_unknown_session_holds_nothing(held: Registry, write: Write) -> None:
    """Consul's words for it are in the refusal."""
    (answer,) = write(held, Acquire("other", b"", "gone"))

    assert UNKNOWN_SESSION == answer.refusal
    assert answer.detail.startswith("invalid session")


def test_a_plain_write_leaves_the_holder(held: Registry, write: Write) -> None:
    """Locks are advisory; the token stays with the session."""
    write(held, PutKey("lock", b"x"))

    assert FencingToken("lock", 1, "a") == held.get("lock").token


def test_a_lock_cannot_be_acquired_during_its_delay(held: Registry, write: Write) -> None:
    """A holder that was only slow has that long to notice; then the next one gets the lock."""
    write(held, DestroySession("a"), stamp=2000)
    assert held.get("lock").session == ""

    assert LOCK_DELAYED == refusal(write, held, Acquire("lock", b"", "b"), 16_999)
    assert refusal(write, held, Acquire("lock", b"", "b"), 17_000) is None


def test_the_delay_survives_a_snapshot(held: Registry, write: Write) -> None:
    """The lock-delay is replicated state, so it survives leader changes and restarts."""
    write(held, DestroySession("a"), stamp=2000)
    copy = Registry()
    copy.restore(held.to_bytes())

    for registry in (held, copy):
        assert LOCK_DELAYED == refusal(write, registry, Acquire("lock", b"", "b"), 16_999)
        assert refusal(write, registry, Acquire("lock", b"", "b"), 17_000) is None
    assert held.to_bytes() == copy.to_bytes()


def test_without_a_delay_the_lock_is_free_at_once(held: Registry, write: Write) -> None:
    """A lock-delay of zero frees the lock immediately."""
    write(held, Acquire("other", b"", "b"), DestroySession("b"))

    assert refusal(write, held, Acquire("other", b"", "a")) is None


def test_a_session_may_take_its_keys_along(held: Registry, write: Write) -> None:
    """With `DELETE` its keys are deleted. The lock-delay applies, and tokens keep growing."""
    write(held, CreateSession(SessionRecord("d", "n2", behaviour=Behaviour.DELETE, lock_delay=1)))
    write(held, Acquire("mine", b"", "d"), DestroySession("d"), stamp=2000)
    assert held.get("mine") is None

    assert LOCK_DELAYED == refusal(write, held, Acquire("mine", b"", "a"), 2999)
    (answer,) = write(held, Acquire("mine", b"", "a"), stamp=3000)
    assert FencingToken("mine", 2, "a") == answer.values[0].token


@pytest.mark.parametrize(
    "end",
    [
        DestroySession("a"),
        DeregisterNode("n1"),
        SetNodeHealth("n1", Status.CRITICAL),
        DeregisterCheck("n1", "serfHealth"),
    ],
)
def test_a_session_ends_with_its_node_or_checks(held: Registry, write: Write, end: object) -> None:
    """Its locks are freed if it is destroyed, its node is gone, or a check is critical or gone."""
    write(held, end)

    assert held.session("a") is None
    assert held.session("b") is not None
    assert held.get("lock").session == ""


def test_a_warning_ends_no_session(held: Registry, write: Write) -> None:
    """Only a critical check ends a session."""
    write(held, SetNodeHealth("n1", Status.WARNING))

    assert held.session("a") is not None


def test_a_session_needs_its_node_and_its_checks(held: Registry, write: Write) -> None:
    """They must exist and not be critical, and the session's ID must be new."""
    write(held, RegisterCheck("n1", CheckState("bad", Status.CRITICAL)))
    for session, expected in (
        (SessionRecord("x", "n9"), UNKNOWN_NODE),
        (SessionRecord("x", "n1", service_checks=["none"]), UNKNOWN_CHECK),
        (SessionRecord("x", "n1", node_checks=["bad"]), CHECK_CRITICAL),
        (SessionRecord("a", "n1"), Refusal.ID_TAKEN),
    ):
        assert expected is refusal(write, held, CreateSession(session))

    write(held, SetCheck("n1", "bad", Status.PASSING))
    assert (
        refusal(write, held, CreateSession(SessionRecord("x", "n1", node_checks=["bad"]))) is None
    )


def test_a_deleted_lock_has_no_holder(held: Registry, write: Write) -> None:
    """The session lives on without it, and its end frees nothing that others have."""
    write(held, DeleteKey("lock"), Acquire("lock", b"", "b"), DestroySession("a"))

    assert FencingToken("lock", 2, "b") == held.get("lock").token
