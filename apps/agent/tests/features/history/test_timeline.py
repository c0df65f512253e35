"""The history has times, causes and origins, is limited, and can be rewound."""

from __future__ import annotations

from random import Random

import pytest

from catalog.features.kv.commands import Acquire, PutKey
from catalog.registry.services.checks import HttpCheck, Status, TtlCheck
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterService,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.registry.services.values import Node, Service
from catalog.features.sessions.table import CreateSession
from catalog.registry.sessions.values import SessionRecord
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import encode
from catalog_agent.features.history import timeline
from catalog_agent.features.history.timeline import TIMELINE, RecordAgent, RecordLeader
from catalog_agent.features.history.values import HistoryKind, PastInstance, Problem
from catalog_agent.registry import FEATURES
from quorum.core.messages import Entries
from tests.catalog import stores
from tests.catalog.stores import Registry

NOON = 1_800_000_000_000


@pytest.fixture(autouse=True)
def _cluster(registry, write):
    alive = Batch([RegisterNode(Node("n1", "10.0.0.1")), SetNodeHealth("n1", Status.PASSING)])
    write(registry, alive, RecordLeader("s1", NOON, ("s1", "s2"), ()))


def told(registry, kind):
    return [(one.text, one.cause, one.origin) for one in registry[TIMELINE].events[kind]]


def test_a_deregistration_names_the_failed_check(registry, write):
    """Changes of the output alone, and refused transactions, are no events."""
    check = HttpCheck("http://x/", id="up", failures_before_critical=3, status=Status.PASSING)
    write(
        registry,
        RegisterService("n1", Service("payments", "payments-3", checks=[check])),
        SetCheck("n1", "up", Status.PASSING, "200 OK"),
        Transaction([DeregisterService("n1", "payments-3"), PutKey("k", b"", cas=9)]),
        SetCheck("n1", "up", Status.CRITICAL, "connection refused"),
        DeregisterService("n1", "payments-3"),
    )

    cause = "HTTP check failed 3 times: connection refused"
    assert [
        ("payments-3 registered", "", "n1"),
        ("payments-3 is critical", cause, "n1"),
        ("payments-3 deregistered", cause, "n1"),
    ] == told(registry, HistoryKind.SERVICE)


def test_a_failed_node_explains_its_services_and_locks(registry, write):
    """A lock is held since its acquisition, also if its holder writes it again."""
    write(registry, RegisterService("n1", Service("web")), CreateSession(SessionRecord("a", "n1")))
    write(registry, Acquire("job", b"1", "a"), stamp=10)
    write(registry, Acquire("job", b"2", "a"), stamp=20)
    assert NOON + 10 == registry[TIMELINE].acquired["job"].time_ms

    write(registry, SetNodeHealth("n1", Status.CRITICAL))

    assert ("web is critical", "node n1 failed", "leader s1") in told(registry, HistoryKind.SERVICE)
    assert ("lock job released", "its session ended", "n1") in told(registry, HistoryKind.LOCK)
    assert not registry[TIMELINE].acquired


def test_a_new_leader_dates_the_events_of_its_term(registry):
    """Stamps stood still for an hour, and a registration came before the leader's record."""
    later = NOON + 3_600_000
    register = encode(RegisterService("n1", Service("web")))
    record = encode(RecordLeader("s2", later, ("s2",), ("s3",)))
    registry.apply(Entries(3, (2, 2), (5, 7), bytes(2), (register, record)))

    assert [
        (later, "s3 became a learner"),
        (later, "s1 was removed from the Raft configuration"),
        (later, "s2 was elected leader of term 2"),
        (later - 2, "web registered"),
        (NOON, "s1 was elected leader of term 1"),
        (NOON, "n1 joined as a client"),
    ] == [(one.time_ms, one.text) for one in registry[TIMELINE].latest()]


def test_problems_and_restarts_of_agents_are_recorded_once(registry, write):
    """A repeated report is no event."""
    full = RecordAgent("n1", 1, (Problem("disk", Status.CRITICAL, "full"),))
    write(registry, full, full, RecordAgent("n1", 2, ()))

    texts = [text for text, _, _ in told(registry, HistoryKind.NODE)]
    assert ["full", "n1 restarted", "resolved: full"] == texts[1:]


@pytest.mark.parametrize("seed", range(3))
def test_rewinding_gives_the_instances_of_each_earlier_time(registry, write, monkeypatch, seed):
    """It reaches back to the limit, even after a restart from a snapshot."""
    monkeypatch.setitem(timeline.EVENTS_MAX, HistoryKind.SERVICE, 50)
    registry.restore(registry.to_bytes())
    random, past = Random(seed), {}

    def operation():
        name, status = random.choice("abc"), random.choice(list(Status))
        service = Service(random.choice("xy"), name, port=random.randrange(2), checks=[TtlCheck(9)])
        return random.choice(
            [
                RegisterService("n1", service),
                DeregisterService("n1", name),
                SetCheck("n1", f"service:{name}", status),
                DeregisterCheck("n1", f"service:{name}"),
                SetNodeHealth("n1", status),
                RegisterNode(Node("n1", name)),
            ]
        )

    for stamp in range(1, 150):
        write(registry, Batch([operation(), operation()]), stamp=stamp)
        past[NOON + stamp] = set(map(PastInstance.of, registry.node("n1").instances))
    restarted = Registry((*stores.FEATURES, *FEATURES))
    restarted.restore(registry.to_bytes())
    history = restarted[TIMELINE]

    assert 50 == len(history.events[HistoryKind.SERVICE])
    assert history.events[HistoryKind.RAFT]
    assert NOON < history.complete_ms < NOON + 140
    for time_ms in range(history.complete_ms, NOON + 150):
        assert past[time_ms] == set(history.rewind(restarted.node("n1").instances, time_ms))


def test_only_a_restart_resolves_a_crash(registry, write):
    """A routine report may arrive after the report of the crash."""
    timeline, crash = registry[TIMELINE], Problem("crash", Status.CRITICAL, "s3 had to stop")
    write(registry, RecordAgent("s3", 1, (crash,)))
    write(registry, RecordAgent("s3", 1, ()))
    assert (crash,) == timeline.agents["s3"].problems
    write(registry, RecordAgent("s3", 2, ()))
    assert "resolved: s3 had to stop" == next(timeline.latest()).text
