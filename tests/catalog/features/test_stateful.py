"""The registry against a naive model, on replicas that take different ways through one log."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from catalog import Feature
from catalog.features.coordinates.table import Coordinates, SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.kv.commands import (
    Acquire,
    DeleteKey,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadKey,
    Release,
)
from catalog.features.kv.queries import Get, Items
from catalog.features.kv.table import KEY_TABLE
from catalog.registry.services.checks import GOSSIP_CHECK, Status, TtlCheck, worst
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.features.services.queries import Checks, GetNode, Lookup, Nodes, Services
from catalog.features.services.table import SERVICE_TABLE
from catalog.registry.services.values import CheckState, Node, Service
from catalog.features.sessions.table import CreateSession, DestroySession, GetSession, Sessions
from catalog.registry.sessions.values import Behaviour, SessionRecord
from catalog.store.command import Applied, Command
from catalog.store.query import QueryRequest
from catalog.store.schema import FeatureSet
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import encode
from catalog.watch.local_copy import LocalCopy
from quorum.core.messages import Entries
from tests.catalog.stores import FEATURES, Registry

pytestmark = pytest.mark.long

NODES = ("n1", "n2")
NAMES = ("web", "db", "mail")
IDS = ("a", "b", "c")
CHECKS = ("c1", "c2")
KEYS = ("a", "a/1", "a/2", "b")
PREFIXES = ("", "a", "a/", "b", "zz")
SESSIONS = ("s1", "s2", "s3")
READS: tuple[QueryRequest[Any], ...] = (
    *(Lookup(name, healthy=False) for name in NAMES),
    *(GetNode(name) for name in NODES),
    *(Get(key) for key in KEYS),
    *(Items(prefix) for prefix in PREFIXES),
    *(Checks(status) for status in (None, *Status)),
    *(GetSession(name) for name in SESSIONS),
    *(Sessions(name) for name in ("", *NODES)),
    Nodes(),
    Nodes(instances=False),
    Coordinates(),
    Services(),
)

nodes = st.sampled_from(NODES)
statuses = st.sampled_from(Status)
outputs = st.sampled_from(("", "fine"))
services = st.builds(
    Service,
    name=st.sampled_from(NAMES),
    id=st.sampled_from(IDS),
    tags=st.sampled_from(((), ("blue",))),
    checks=st.lists(st.sampled_from(CHECKS), unique=True, max_size=2).map(
        lambda ids: [TtlCheck(5, id=check_id) for check_id in ids]
    ),
)
keys = st.sampled_from(KEYS)
values = st.sampled_from((b"1", b"2"))
sessions = st.sampled_from(SESSIONS)
cas = st.none() | st.integers(0, 40)
catalog_operations: st.SearchStrategy[Command[Any]] = st.one_of(
    st.builds(RegisterService, nodes, services),
    st.builds(RegisterService, nodes, services),
    st.builds(SetCheck, nodes, st.sampled_from(CHECKS), statuses, outputs),
    st.builds(RegisterNode, st.builds(Node, nodes, st.sampled_from(("10.0.0.1", "10.0.0.2")))),
    st.builds(SetNodeHealth, nodes, statuses, outputs),
    st.builds(
        RegisterCheck,
        nodes,
        st.builds(CheckState, st.sampled_from((*CHECKS, "c3")), statuses, outputs),
        st.sampled_from(("", *IDS)),
    ),
    st.builds(DeregisterCheck, nodes, st.sampled_from((*CHECKS, "c3", GOSSIP_CHECK))),
    st.builds(DeregisterService, nodes, st.sampled_from(IDS)),
    st.builds(DeregisterNode, nodes),
    st.builds(
        SetCoordinates,
        st.builds(Coordinate, nodes, st.just((0.0,)), st.sampled_from((0.1, 0.2))).map(
            lambda one: [one]
        ),
    ),
)
key_operations: st.SearchStrategy[Command[Any]] = st.one_of(
    st.builds(
        CreateSession,
        st.builds(
            SessionRecord,
            sessions,
            nodes,
            behaviour=st.sampled_from(Behaviour),
            lock_delay=st.sampled_from((0, 1, 60)),
            node_checks=st.sampled_from(((), (GOSSIP_CHECK,))),
            service_checks=st.sampled_from(((), ("c1",))),
        ),
    ),
    st.builds(DestroySession, sessions),
    st.builds(Acquire, keys, values, sessions),
    st.builds(Acquire, keys, values, sessions),
    st.builds(Release, keys, values, sessions),
    st.builds(PutKey, keys, values, flags=st.integers(0, 1), cas=cas),
    st.builds(DeleteKey, keys, cas=cas),
    st.builds(DeleteKey, st.sampled_from(("", "a", "a/", "zz")), recurse=st.just(True)),
)
operations = catalog_operations | key_operations
pauses = st.sampled_from((0, 0, 1, 500, 1000, 60_000, 15 * 60_000))
"""Milliseconds of cluster time between two entries."""


def runs_of(operations: st.SearchStrategy[Command[Any]]) -> st.SearchStrategy[Any]:
    """Draw entries with these operations, alone and in batches and transactions."""
    steps = st.one_of(
        operations,
        operations,
        st.builds(ReadKey, keys, st.booleans()),
        st.builds(ExpectIndex, keys, st.integers(0, 40)),
        st.builds(ExpectHolder, keys, sessions),
        st.builds(ExpectAbsent, keys),
    )
    commands: st.SearchStrategy[Command[Any]] = st.one_of(
        operations,
        operations,
        st.builds(Batch, st.lists(operations, min_size=1, max_size=4)),
        st.builds(Transaction, st.lists(steps, min_size=1, max_size=4)),
    )
    return st.lists(st.tuples(commands.map(encode), pauses), min_size=1, max_size=8)


def copied(value: Any) -> Any:
    """Copy nested dicts and lists, but not the other values in them."""
    if isinstance(value, dict):
        return {key: copied(one) for key, one in value.items()}
    return [copied(one) for one in value] if isinstance(value, list) else value


class Model:
    """The catalog as a few dicts, written as plainly as can be; no indexes but the keys'."""

    def __init__(self) -> None:
        self.nodes: dict[str, list[Any]] = {}
        """Name to [node, {check id: (status, output)}]."""
        self.services: dict[tuple[str, str], list[Any]] = {}
        """Node name and service id to [service, {check id: (status, output)}]."""
        self.keys: dict[str, dict[str, Any]] = {}
        self.locks: dict[str, int] = {}
        """Key to how often it was acquired."""
        self.sessions: dict[str, SessionRecord] = {}
        self.delays: dict[str, int] = {}
        self.coordinates: dict[str, Coordinate] = {}

    def transact(self, steps: tuple[Any, ...], index: int, stamp: int) -> bool:
        """Do all steps or none."""
        before = {name: copied(value) for name, value in self.__dict__.items()}
        done = [self.do(step, index, stamp) for step in steps]
        if not all(done):
            self.__dict__ = before
        return all(done)

    def do(self, step: Any, index: int, stamp: int) -> bool:
        """Do a step with all that follows from it; return whether it could be done."""
        done = self.catalog(step)
        if done is None:
            done = self.kv(step, index, stamp)
        for session in sorted(self.sessions):
            if not self.stands(self.sessions[session]):
                self.end(session, index, stamp)
        return done

    def catalog(self, step: Any) -> bool | None:
        """Apply a step on nodes, services or checks; return `None` for any other step."""
        match step:
            case RegisterNode(node):
                self.nodes.setdefault(node.name, [node, {}])[0] = node
            case DeregisterNode(name):
                self.nodes.pop(name, None)
                self.coordinates.pop(name, None)
                self.services = {key: one for key, one in self.services.items() if key[0] != name}
            case SetNodeHealth(name, status, output):
                if name not in self.nodes:
                    return False
                self.nodes[name][1][GOSSIP_CHECK] = (status, output)
            case RegisterService(name, service):
                return self.register(name, service)
            case DeregisterService(name, service_id):
                self.services.pop((name, service_id), None)
            case SetCheck(name, check_id, status, output):
                checks = self.checks_with(name, check_id)
                if checks is None:
                    return False
                checks[check_id] = (status, output)
            case RegisterCheck(name, check, service_id):
                return self.register_check(name, check, service_id)
            case DeregisterCheck(name, check_id):
                checks = self.checks_with(name, check_id)
                if checks is not None:
                    del checks[check_id]
            case SetCoordinates((one,)):
                if one.node in self.nodes:
                    self.coordinates[one.node] = one
            case _:
                return None
        return True

    def checks_with(self, node: str, check_id: str) -> dict[str, Any] | None:
        """Return the checks, of a node or of a service on it, that have this one."""
        if node not in self.nodes:
            return None
        homes = [self.nodes[node][1]]
        homes += [checks for (name, _), (_, checks) in self.services.items() if name == node]
        return next((checks for checks in homes if check_id in checks), None)

    def register(self, name: str, service: Service) -> bool:
        """Add a service. The checks it had keep their state, and new ones start critical."""
        if name not in self.nodes:
            return False
        _, old = self.services.get((name, service.id), [None, {}])
        wanted = service.named_checks()
        for check_id in wanted:
            home = self.checks_with(name, check_id)
            if home is not None and home is not old:
                return False
        checks = {check_id: old.get(check_id, (Status.CRITICAL, "")) for check_id in wanted}
        others = sorted(old.keys() - checks.keys())
        self.services[name, service.id] = [
            service,
            checks | {check_id: old[check_id] for check_id in others},
        ]
        return True

    def register_check(self, name: str, check: CheckState, service_id: str) -> bool:
        """Enter a check of a node or of a service on it."""
        home = self.checks_with(name, check.id)
        if service_id:
            target = self.services.get((name, service_id), [None, None])[1]
        else:
            target = self.nodes.get(name, [None, None])[1]
        if target is None or (home is not None and home is not target):
            return False
        target[check.id] = (check.status, check.output)
        return True

    def kv(self, step: Any, index: int, stamp: int) -> bool:
        """Apply a step on keys or sessions."""
        match step:
            case CreateSession(session):
                if session.id in self.sessions or not self.stands(session):
                    return False
                self.sessions[session.id] = session
            case DestroySession(session):
                if session in self.sessions:
                    self.end(session, index, stamp)
            case ReadKey(key, required):
                return key in self.keys or not required
            case ExpectIndex(key, expected):
                return bool(expected == self.keys.get(key, {"modified": 0})["modified"])
            case ExpectHolder(key, session):
                return key in self.keys and self.keys[key]["session"] == session
            case ExpectAbsent(key):
                return key not in self.keys
            case _:
                return self.key(step, index, stamp)
        return True

    def key(self, step: Any, index: int, stamp: int) -> bool:
        """Apply a step on one key or a prefix."""
        old = self.keys.get(step.key)
        holder = "" if old is None else old["session"]
        match step:
            case PutKey(key, value, flags=flags, cas=cas):
                if cas not in (None, 0 if old is None else old["modified"]):
                    return False
                self.write(key, value, flags, holder, index)
            case Acquire(key, value, session):
                if session not in self.sessions or holder not in ("", session):
                    return False
                if not holder:
                    if stamp < self.delays.get(key, 0):
                        return False
                    self.locks[key] = self.locks.get(key, 0) + 1
                self.write(key, value, 0, session, index)
            case Release(key, value, session):
                if not holder or holder != session:
                    return False
                self.write(key, value, 0, "", index)
            case DeleteKey(key, cas=cas, recurse=recurse):
                if not recurse and old is not None and cas not in (None, old["modified"]):
                    return False
                for one in list(self.keys):
                    if one == key or (recurse and one.startswith(key)):
                        del self.keys[one]
        return True

    def write(self, key: str, value: bytes, flags: int, session: str, index: int) -> None:
        """Enter a key."""
        new = {"value": value, "flags": flags, "session": session}
        if key not in self.keys or self.keys[key] != self.keys[key] | new:
            self.keys[key] = {**new, "modified": index}

    def stands(self, session: SessionRecord) -> bool:
        """Return whether a session's node and checks exist, and no check is critical."""
        homes = [self.checks_with(session.node, check_id) for check_id in session.checks]
        return session.node in self.nodes and all(
            home is not None and home[check_id][0] is not Status.CRITICAL
            for home, check_id in zip(homes, session.checks, strict=True)
        )

    def end(self, session_id: str, index: int, stamp: int) -> None:
        """End a session."""
        session = self.sessions.pop(session_id)
        for key, one in list(self.keys.items()):
            if one["session"] == session_id:
                self.delays[key] = stamp + round(1000 * session.lock_delay)
                if session.behaviour is Behaviour.DELETE:
                    del self.keys[key]
                else:
                    self.write(key, one["value"], one["flags"], "", index)

    def content(self, name: str) -> list[Any]:
        """Return what a lookup must contain."""
        return [
            (self.nodes[node][0], self.nodes[node][1], service, list(checks.items()))
            for (node, _), (service, checks) in sorted(self.services.items())
            if service.name == name
        ]


def content(registry: Registry, name: str) -> list[Any]:
    """Return what a lookup does contain, in the model's terms."""
    return [
        (
            one.node,
            said(one.node_checks + ((one.node_health,) if one.node_health else ())),
            one.service,
            list(said(one.checks).items()),
        )
        for one in registry.lookup(name, healthy=False).instances
    ]


def said(states: tuple[CheckState, ...]) -> dict[str, tuple[Status, str]]:
    """Return checks in the model's terms."""
    return {state.id: (state.status, state.output) for state in states}


class RegistryMachine(RuleBasedStateMachine):
    """Three replicas of one log, a model, and a subscriber for each service and prefix."""

    FEATURES: Sequence[Feature] = FEATURES
    MODEL = Model
    READS = READS
    COARSE: tuple[type, ...] = (Services,)
    """Reads that wake a little more often than their answer changes."""

    @initialize()
    def start(self) -> None:
        """Begin with two healthy nodes."""
        self.model = self.MODEL()
        self.decode = FeatureSet(self.FEATURES).decode
        self.replicas = [Registry(self.FEATURES, changes_max=size) for size in (2, 6, 1000)]
        self.caches = {name: LocalCopy(SERVICE_TABLE) for name in NAMES}
        self.copies = {prefix: LocalCopy(KEY_TABLE) for prefix in PREFIXES}
        self.fences: dict[str, tuple[int, int]] = {}
        self.applied = self.stamp = 0
        for name in NODES:
            self.apply([(encode(RegisterNode(Node(name, "10.0.0.1"))), 0)])
            self.apply([(encode(SetNodeHealth(name, Status.PASSING)), 0)])

    @rule(entries=runs_of(operations))
    def apply(self, entries: list[tuple[bytes, int]]) -> None:
        """Apply a run: to one replica whole, to the others entry by entry."""
        first, count = self.applied + 1, len(entries)
        self.applied += count
        stamps = []
        for _, pause in entries:
            self.stamp += pause
            stamps.append(self.stamp)
        payloads = tuple(payload for payload, _ in entries)
        run = Entries(first, (1,) * count, tuple(stamps), bytes(count), payloads)
        whole = self.replicas[0].apply(run)
        single: list[Applied] = []
        for index in range(first, first + count):
            entry = run.slice(index, index + 1)
            before, swept = self.observe()
            self.replicas[2].drain()
            single += self.replicas[2].apply(entry)
            command = self.decode(entry.payloads[0])
            self.check_model(index, entry.stamps[0], command, single[-1].ok)
            self.check_indexes(
                index, before, swept, exact=not isinstance(command, Batch | Transaction)
            )
        assert whole == single
        assert whole == self.replicas[1].apply(run)

    def observe(self) -> tuple[list[tuple[Any, int, Any]], int]:
        """Return what every read finds, and up to where deletions are forgotten."""
        registry = self.replicas[2]
        found = []
        for read in self.READS:
            value, index, topics = registry.find(read)
            found.append((value.instances if isinstance(read, Lookup) else value, index, topics))
        return found, registry[KEY_TABLE].swept_index

    def check_model(self, index: int, stamp: int, command: Command[Any], ok: bool) -> None:
        """Do the same to the model, and compare the answer."""
        match command:
            case Batch(parts):
                done = [self.model.do(one, index, stamp) for one in parts]
                assert ok == all(done)
            case Transaction(steps):
                assert ok == self.model.transact(steps, index, stamp)
            case _:
                assert ok == self.model.do(command, index, stamp)

    def check_indexes(
        self, index: int, before: list[tuple[Any, int, Any]], swept: int, *, exact: bool
    ) -> None:
        """Check that an index moves, and readers are woken, exactly when a result changes.

        A command with several steps may change a value and change it back, which counts as a
        change. `exact` allows for that.
        """
        topics = self.replicas[2].drain()
        touched = set(topics) | {
            (table, "prefix", prefix)
            for table, kind, key in topics
            if kind == "key"
            for prefix in PREFIXES
            if key.startswith(prefix)
        }
        after, swept_now = self.observe()
        for read, (old, was, waiting), (new, now, _) in zip(self.READS, before, after, strict=True):
            woken = not touched.isdisjoint(waiting)
            if new != old:
                assert woken, read
                assert index == now, read
            else:
                assert was <= now <= index, read
                swept_away = isinstance(read, Get | Items) and swept != swept_now
                if old and exact and not isinstance(read, self.COARSE) and not swept_away:
                    assert not woken, read
                    assert was == now, read

    @rule(source=st.integers(0, 2), to=st.integers(0, 2))
    def restore(self, source: int, to: int) -> None:
        """Restore a replica from the snapshot of another, or of itself."""
        self.replicas[to].restore(self.replicas[source].to_bytes())

    @rule(name=st.sampled_from(NAMES), source=st.integers(0, 2))
    def subscribe(self, name: str, source: int) -> None:
        """Bring a subscriber up to date from any replica."""
        cache, replica = self.caches[name], self.replicas[source]
        cache.apply(replica.delta(name, cache.index))
        view = replica.lookup(name, healthy=False)
        assert view.instances == cache.rows
        assert cache.index <= view.index
        if view.instances:
            assert view.index == cache.index

    @rule(prefix=st.sampled_from(PREFIXES), source=st.integers(0, 2))
    def subscribe_keys(self, prefix: str, source: int) -> None:
        """Bring a subscriber to a prefix up to date from any replica."""
        copy, replica = self.copies[prefix], self.replicas[source]
        copy.apply(replica.key_delta(prefix, copy.index or None))
        assert replica.find(Items(prefix))[0] == copy.rows
        assert not replica.key_delta(prefix, copy.index).size  # or it would be sent for ever

    @invariant()
    def replicas_are_equal(self) -> None:
        """Replicas of one log are equal, byte for byte."""
        first, *others = [replica.to_bytes() for replica in self.replicas]
        assert all(first == other for other in others)

    @invariant()
    def model_agrees(self) -> None:
        """The registry holds what the model holds, and aggregates statuses by the worst."""
        model = self.model
        for replica in self.replicas:
            for name in NAMES:
                assert model.content(name) == content(replica, name)
                for one in replica.lookup(name).instances:
                    assert worst(state.status for state in one.all_checks) is Status.PASSING
            items = replica.find(Items(""))[0]
            found = {
                one.key: {
                    "value": one.value,
                    "flags": one.flags,
                    "session": one.session,
                    "modified": one.modify_index,
                }
                for one in items
            }
            assert model.keys == found
            assert sorted(model.keys) == list(found)
            assert sorted(model.nodes) == [view.node.name for view in replica.nodes()]
            assert sorted(model.sessions) == [one.id for one in replica.sessions()]
            assert list(replica.find(Coordinates())[0]) == [
                model.coordinates[name] for name in sorted(model.coordinates)
            ]

    @invariant()
    def locks_are_fenced(self) -> None:
        """A held key has a living holder, and a lock index above those of all holders before.

        The index may skip values, because swept tombstones leave only their highest index.
        """
        for one in self.replicas[0].find(Items(""))[0]:
            if one.session:
                assert one.session in self.model.sessions
                count = self.model.locks[one.key]
                seen, fence = self.fences.get(one.key, (0, 0))
                assert one.lock_index >= fence + count - seen
                assert count > seen or one.lock_index == fence
                self.fences[one.key] = count, one.lock_index


TestRegistry = RegistryMachine.TestCase
TestRegistry.settings = settings(max_examples=60, stateful_step_count=20, deadline=None)
