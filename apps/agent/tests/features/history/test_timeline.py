"""The history has times, causes and origins, is limited, and can be rewound."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

import quorum
from catalog import HttpCheck, Node, Refused, Service, Status, TtlCheck
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import DeregisterService
from catalog_agent.features.history import History, HistoryKind, PastInstance, Problem, part
from catalog_agent.features.history.part import Leader, latest
from tests.catalog.registry.steps import undo

NOON = 1_800_000_000_000


@pytest.fixture(autouse=True)
def _cluster(store):
    store.do(Services.register_agent, Node("n1", "10.0.0.1"))
    store.do(History.record_leader, Leader("s1", ("s1", "s2"), ()), NOON)


def events_of(store, kind):
    return [(event.text, event.cause, event.origin) for event in latest(store.state.history, kind)][
        ::-1
    ]


def test_a_deregistration_names_the_failed_check(store):
    """Changes of the output alone, and refused transactions, are no events."""
    check = HttpCheck("http://x/", id="up", failures_before_critical=3, status=Status.PASSING)
    store.do(Services.register_service, "n1", Service("payments", "payments-3", checks=[check]))
    store.do(Services.set_check, "n1", "up", Status.PASSING, "200 OK")
    undo(store, DeregisterService("n1", "payments-3"))
    store.do(Services.set_check, "n1", "up", Status.CRITICAL, "connection refused")
    store.do(Services.deregister_service, "n1", "payments-3")

    cause = "HTTP check failed 3 times: connection refused"
    assert [
        ("payments-3 registered", "", "n1"),
        ("payments-3 is critical", cause, "n1"),
        ("payments-3 deregistered", cause, "n1"),
    ] == events_of(store, HistoryKind.SERVICE)


def test_the_node_of_an_agent_joins_once(store):
    """It is registered in two steps, and is no external node in between."""
    store.do(Services.register_agent, Node("n2", "10.0.0.2"))
    store.do(Services.register_node, Node("db", "10.0.0.3"))

    texts = [text for text, _, _ in events_of(store, HistoryKind.NODE)]
    assert ["n2 joined as a client", "db joined as an external node"] == texts[1:]


def test_a_failed_node_explains_its_services_and_locks(store):
    """A lock is held since its acquisition, even if its holder writes it again."""
    store.do(Services.register_service, "n1", Service("web"))
    store.do(Sessions.create, SessionRecord("a", "n1"))
    for store.time, value in ((0.01, b"1"), (0.02, b"2")):
        store.do(Keys.acquire, "job", value, "a")
    assert [NOON + 10] == [lock.since_ms for lock in store.read(History.locks)]

    store.do(Services.set_node_health, "n1", Status.CRITICAL)

    assert ("web is critical", "node n1 failed", "leader s1") in events_of(
        store, HistoryKind.SERVICE
    )
    assert ("lock job released", "its session ended", "n1") in events_of(store, HistoryKind.LOCK)
    assert not store.state.history.acquired


def test_the_expiry_of_a_lock_is_predicted_and_explained(store):
    """A session ends after twice its TTL."""
    store.do(Sessions.create, SessionRecord("a", "n1", ttl=10))
    store.do(Keys.acquire, "job", b"", "a")
    assert [NOON + 20_000] == [lock.ends_ms for lock in store.read(History.locks)]

    store.pass_time(10)
    store.pass_time(10)

    cause = "its holder did not renew it within its TTL of 10 s"
    assert ("the session of lock job expired", cause) == events_of(store, HistoryKind.LOCK)[-1][:2]


def test_a_new_leader_dates_the_events_of_its_term(store):
    """Cluster time stood still for an hour, and a registration came before the leader's record."""
    later, store.term, store.time = NOON + 3_600_000, 2, 0.005
    store.do(Services.register_service, "n1", Service("web"))
    store.time = 0.007
    store.do(History.record_leader, Leader("s2", ("s2",), ("s3",)), later)

    assert [
        (later, "s3 became a learner"),
        (later, "s1 was removed from the Raft configuration"),
        (later, "s2 was elected leader of term 2"),
        (later - 2, "web registered"),
        (NOON, "s1 was elected leader of term 1"),
        (NOON, "n1 joined as a client"),
    ] == [(event.time_ms, event.text) for event in store.read(History.events).value]


def test_the_history_of_instances_begins_again_after_a_recovery(store):
    """The changes since the backup are unknown."""
    store.state.history._after_recovery(quorum.Moment())
    store.term = 2
    store.do(History.record_leader, Leader("s1", ("s1", "s2"), ()), NOON + 60_000)

    assert "the catalog was replaced" == events_of(store, HistoryKind.RAFT)[1][0]
    with pytest.raises(ValueError, match="choose a later time"):
        store.read(History.instances_at, NOON + 59_000)


def test_problems_and_restarts_of_agents_are_recorded_once(store):
    """A repeated report is no event."""
    full = (Problem("disk", Status.CRITICAL, "full"),)
    for started, problems in ((1, full), (1, full), (2, ())):
        assert store.do(History.report_agent, "n1", started, problems)
    assert not store.do(History.report_agent, "unknown", 1, full)

    texts = [text for text, _, _ in events_of(store, HistoryKind.NODE)]
    assert ["full", "n1 restarted", "resolved: full"] == texts[1:]


@pytest.mark.parametrize("seed", range(3))
def test_rewinding_gives_the_instances_of_each_earlier_time(store, monkeypatch, seed):
    """It reaches back to the limit, even after a restart from a snapshot."""
    monkeypatch.setitem(part.EVENTS_MAX, HistoryKind.SERVICE, 50)
    random, past = Random(seed), {}

    def operation():
        name, status = random.choice("abc"), random.choice(list(Status))
        service = Service(random.choice("xy"), name, port=random.randrange(2), checks=[TtlCheck(9)])
        return random.choice(
            [
                (Services.register_service, "n1", service),
                (Services.deregister_service, "n1", name),
                (Services.set_check, "n1", f"service:{name}", status),
                (Services.deregister_check, "n1", f"service:{name}"),
                (Services.set_node_health, "n1", status),
                (Services.register_node, Node("n1", name)),
            ]
        )

    for stamp in range(1, 150):
        store.time = stamp / 1000
        for _ in range(2):
            with suppress(Refused):
                store.do(*operation())
        instances = store.read(Services.node, "n1").value.instances
        past[NOON + stamp] = set(map(PastInstance.of, instances))
    restarted = store.copy()
    complete_ms = restarted.state.history.heads[""].complete_ms

    assert 50 == len(events_of(restarted, HistoryKind.SERVICE))
    assert events_of(restarted, HistoryKind.RAFT)
    assert NOON < complete_ms < NOON + 140
    for time_ms in range(complete_ms, NOON + 150):
        assert past[time_ms] == set(restarted.read(History.instances_at, time_ms).value)


def test_only_a_restart_resolves_a_crash(store):
    """A routine report may arrive after the report of the crash."""
    crash = Problem("crash", Status.CRITICAL, "n1 had to stop", node="n1")
    store.do(History.report_agent, "n1", 1, (crash,))
    store.do(History.report_agent, "n1", 1, ())
    assert (crash,) == store.state.history.agents["n1"].problems
    store.do(History.report_agent, "n1", 2, ())
    assert "resolved: n1 had to stop" == store.read(History.events).value[0].text
