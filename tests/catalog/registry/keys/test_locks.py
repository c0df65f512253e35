"""Sessions and locks: who holds what, when a session ends, and who must wait then."""

from __future__ import annotations

import pytest

from catalog._registry.keys.part import LOCK_DELAYED, LOCKED, NOT_HOLDER, Keys
from catalog._registry.keys.values import FencingToken, KeyValue
from catalog._registry.services.checks import Status
from catalog._registry.services.part import UNKNOWN_CHECK, UNKNOWN_NODE, Services
from catalog._registry.services.values import CheckState, Node
from catalog._registry.sessions.part import CHECK_CRITICAL, UNKNOWN_SESSION, Sessions
from catalog._registry.sessions.values import Behaviour, SessionRecord
from catalog._registry.steps import (
    Acquire,
    CreateSession,
    DeleteKey,
    DeregisterCheck,
    DeregisterNode,
    DestroySession,
    PutKey,
    RegisterCheck,
    RegisterNode,
    Release,
    Step,
)
from catalog.errors import Refusal
from tests.catalog.registry.steps import health, write
from tests.catalog.stores import Store

A = SessionRecord("a", "n1", lock_delay=15)
B = SessionRecord("b", "n2", lock_delay=0)


@pytest.fixture
def held() -> Store:
    """Two nodes with a session each; the first holds "lock"."""
    write(
        registry := Store(),
        RegisterNode(Node("n1", "10.0.0.1")),
        RegisterNode(Node("n2", "10.0.0.2")),
        health("n1", Status.PASSING),
        health("n2", Status.PASSING),
        CreateSession(A),
        CreateSession(B),
        Acquire("lock", b"a", "a"),
        at=1.0,
    )
    return registry


def refusal(registry: Store, step, at: float | None = None) -> str | None:
    """Return why a step is refused."""
    return write(registry, step, at=at)[0].code or None


def get(registry: Store, key: str) -> KeyValue | None:
    return registry.read(Keys.get, key).value


def test_a_lock_has_one_holder(held: Store) -> None:
    """Another session is refused; the holder may write again, and keeps its token."""
    assert LOCKED == refusal(held, Acquire("lock", b"b", "b"))

    (again,) = write(held, Acquire("lock", b"a2", "a"))
    (entry,) = again.parts[0].values
    assert FencingToken("lock", 1, "a") == entry.token
    assert get(held, "lock").value == b"a2"


def test_a_released_lock_is_free_at_once(held: Store) -> None:
    """There is no lock-delay after a release. The next holder's token is higher."""
    assert NOT_HOLDER == refusal(held, Release("lock", b"", "b"))
    assert refusal(held, Release("lock", b"done", "a")) is None
    assert (b"done", "") == (get(held, "lock").value, get(held, "lock").session)

    (answer,) = write(held, Acquire("lock", b"b", "b"))
    assert FencingToken("lock", 2, "b") == answer.parts[0].values[0].token


def test_an_unknown_session_holds_nothing(held: Store) -> None:
    """Consul's words for it are in the refusal."""
    (answer,) = write(held, Acquire("other", b"", "gone"))

    assert UNKNOWN_SESSION == answer.code
    assert answer.parts[0].detail.startswith("invalid session")


def test_a_plain_write_keeps_the_lock_holder(held: Store) -> None:
    """Locks are advisory; the token stays with the session."""
    write(held, PutKey("lock", b"x"))

    assert FencingToken("lock", 1, "a") == get(held, "lock").token


def test_a_lock_cannot_be_acquired_during_its_delay(held: Store) -> None:
    """A holder that was only slow has that long to notice; then the next one gets the lock."""
    write(held, DestroySession("a"), at=2.0)
    assert get(held, "lock").session == ""

    assert LOCK_DELAYED == refusal(held, Acquire("lock", b"", "b"), 16.999)
    assert refusal(held, Acquire("lock", b"", "b"), 17.0) is None


def test_the_delay_survives_a_snapshot(held: Store) -> None:
    """The lock-delay is replicated state, so it survives leader changes and restarts."""
    write(held, DestroySession("a"), at=2.0)
    copy = held.copy()

    for registry in (held, copy):
        assert LOCK_DELAYED == refusal(registry, Acquire("lock", b"", "b"), 16.999)
        assert refusal(registry, Acquire("lock", b"", "b"), 17.0) is None
    assert held.snapshot() == copy.snapshot()


def test_without_a_delay_the_lock_is_free_at_once(held: Store) -> None:
    """A lock-delay of zero frees the lock immediately."""
    write(held, Acquire("other", b"", "b"), DestroySession("b"))

    assert refusal(held, Acquire("other", b"", "a")) is None


def test_a_session_with_delete_behaviour_deletes_its_keys(held: Store) -> None:
    """With `DELETE` its keys are deleted. The lock-delay applies, and tokens keep growing."""
    write(held, CreateSession(SessionRecord("d", "n2", behaviour=Behaviour.DELETE, lock_delay=1)))
    write(held, Acquire("mine", b"", "d"), DestroySession("d"), at=2.0)
    assert get(held, "mine") is None

    assert LOCK_DELAYED == refusal(held, Acquire("mine", b"", "a"), 2.999)
    (answer,) = write(held, Acquire("mine", b"", "a"), at=3.0)
    assert FencingToken("mine", 2, "a") == answer.parts[0].values[0].token


@pytest.mark.parametrize(
    "end",
    [
        DestroySession("a"),
        DeregisterNode("n1"),
        health("n1", Status.CRITICAL),
        DeregisterCheck("n1", "serfHealth"),
    ],
)
def test_a_session_ends_with_its_node_or_checks(held: Store, end: Step) -> None:
    """Its locks are freed if it is destroyed, its node is gone, or a check is critical or gone."""
    write(held, end)

    assert held.read(Sessions.get, "a").value is None
    assert held.read(Sessions.get, "b").value is not None
    assert get(held, "lock").session == ""


def test_a_warning_ends_no_session(held: Store) -> None:
    """Only a critical check ends a session."""
    write(held, health("n1", Status.WARNING))

    assert held.read(Sessions.get, "a").value is not None


def test_a_session_needs_its_node_and_its_checks(held: Store) -> None:
    """They must exist and not be critical, and the session's ID must be new."""
    write(held, RegisterCheck("n1", CheckState("bad", Status.CRITICAL)))
    for session, expected in (
        (SessionRecord("x", "n9"), UNKNOWN_NODE),
        (SessionRecord("x", "n1", service_checks=["none"]), UNKNOWN_CHECK),
        (SessionRecord("x", "n1", node_checks=["bad"]), CHECK_CRITICAL),
        (SessionRecord("a", "n1"), Refusal.ID_TAKEN),
    ):
        assert expected == refusal(held, CreateSession(session))

    held.do(Services.set_check, "n1", "bad", Status.PASSING)
    assert refusal(held, CreateSession(SessionRecord("x", "n1", node_checks=["bad"]))) is None


def test_a_deleted_lock_has_no_holder(held: Store) -> None:
    """The session lives on without it, and its end frees nothing that others have."""
    write(held, DeleteKey("lock"), Acquire("lock", b"", "b"), DestroySession("a"))

    assert FencingToken("lock", 2, "b") == get(held, "lock").token


def test_a_delay_is_forgotten_when_it_is_over(held: Store) -> None:
    """Its timer is the only thing that is due."""
    write(held, DestroySession("a"))
    assert (held.read(Keys.is_delayed, "lock"), held.state.keys.next_expiry()) == (True, 16.0)

    held.pass_time(15)
    assert (held.read(Keys.is_delayed, "lock"), held.state.keys.next_expiry()) == (False, None)
