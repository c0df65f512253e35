"""The registry against a naive model, on replicas that take different ways through one log."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from attrs import frozen
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from catalog._registry.calls import Reply
from catalog._registry.coordinates import Coordinate, Coordinates
from catalog._registry.keys.part import Keys
from catalog._registry.services.checks import GOSSIP_CHECK, Status, TtlCheck, worst
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState, Node, Service, View
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import Behaviour, SessionRecord
from catalog._registry.standard import Registry
from catalog._registry.steps import (
    Acquire,
    CreateSession,
    DeleteKey,
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    DestroySession,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadKey,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Release,
)
from catalog._registry.transactions import Transactions
from catalog.errors import Refused
from tests.catalog.registry.services.steps import instances, node_names
from tests.catalog.stores import Store

pytestmark = pytest.mark.long

NODES = ("n1", "n2")
NAMES = ("web", "db", "mail")
IDS = ("a", "b", "c")
CHECKS = ("c1", "c2")
KEYS = ("a", "a/1", "a/2", "b")
PREFIXES = ("", "a", "a/", "b", "zz")
SESSIONS = ("s1", "s2", "s3")
READS: tuple[tuple[Any, tuple[Any, ...], dict[str, Any]], ...] = (
    *((Services.lookup, (name,), {}) for name in NAMES),
    *((Services.node, (name,), {}) for name in NODES),
    *((Keys.get, (key,), {}) for key in KEYS),
    *((Keys.items, (prefix,), {}) for prefix in PREFIXES),
    *((Services.checks, (), {"status": status}) for status in (None, *Status)),
    *((Sessions.get, (name,), {}) for name in SESSIONS),
    *((Sessions.all, (name,), {}) for name in ("", *NODES)),
    *((Services.nodes, (), {"instances": flag}) for flag in (True, False)),
    (Coordinates.find, (), {}),
    (Services.names, (), {}),
)


@frozen
class Do:
    """A command that is no step of transactions."""

    command: Any
    args: tuple[Any, ...]


def calls(command: Any, *args: st.SearchStrategy[Any]) -> st.SearchStrategy[Do]:
    """Draw calls of a command."""
    return st.builds(Do, st.just(command), st.tuples(*args))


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
catalog_operations: st.SearchStrategy[Any] = st.one_of(
    st.builds(RegisterService, nodes, services),
    st.builds(RegisterService, nodes, services),
    st.builds(RegisterNode, st.builds(Node, nodes, st.sampled_from(("10.0.0.1", "10.0.0.2")))),
    st.builds(
        RegisterCheck,
        nodes,
        st.builds(CheckState, st.sampled_from((*CHECKS, "c3")), statuses, outputs),
        st.sampled_from(("", *IDS)),
    ),
    st.builds(DeregisterCheck, nodes, st.sampled_from((*CHECKS, "c3", GOSSIP_CHECK))),
    st.builds(DeregisterService, nodes, st.sampled_from(IDS)),
    st.builds(DeregisterNode, nodes),
)
states = st.builds(CheckState, st.sampled_from((*CHECKS, "c3")), statuses, outputs)
other_commands = st.one_of(
    calls(Services.set_check, nodes, st.sampled_from(CHECKS), statuses, outputs),
    calls(Services.set_node_health, nodes, statuses, outputs),
    calls(
        Services.sync,
        nodes,
        st.none() | services,
        st.lists(states, unique_by=lambda state: state.id, max_size=2).map(tuple),
    ),
    calls(
        Coordinates.update,
        st.tuples(st.builds(Coordinate, nodes, st.just((0.0,)), st.sampled_from((0.1, 0.2)))),
    ),
)
key_operations: st.SearchStrategy[Any] = st.one_of(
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
pauses = st.sampled_from((0, 0, 0.125, 0.5, 1, 60, 900))
"""Seconds of cluster time between two entries."""


def runs_of(operations: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Draw entries with these operations, alone and in transactions."""
    steps = st.one_of(
        operations,
        operations,
        st.builds(ReadKey, keys, st.booleans()),
        st.builds(ExpectIndex, keys, st.integers(0, 40)),
        st.builds(ExpectHolder, keys, sessions),
        st.builds(ExpectAbsent, keys),
    )
    commands: st.SearchStrategy[Any] = st.one_of(
        operations,
        operations,
        other_commands,
        st.lists(steps, min_size=1, max_size=4).map(tuple),
    )
    return st.lists(st.tuples(commands, pauses), min_size=1, max_size=8)


def copied(value: Any) -> Any:
    """Copy nested dicts and lists, but not the other values in them."""
    if isinstance(value, dict):
        return {key: copied(item) for key, item in value.items()}
    return [copied(item) for item in value] if isinstance(value, list) else value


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
        self.delays: dict[str, float] = {}
        self.coordinates: dict[str, Coordinate] = {}
        self.moved: list[tuple[str, str]] = []
        """The checks that the last step has moved to another service."""

    def transact(self, steps: tuple[Any, ...], index: int, stamp: float) -> bool:
        """Do all steps or none."""
        before = {name: copied(value) for name, value in self.__dict__.items()}
        done = [self.do(step, index, stamp) for step in steps]
        if not all(done):
            self.__dict__ = before
        return all(done)

    def do(self, step: Any, index: int, stamp: float) -> bool:
        """Do a step with all that follows from it; return whether it could be done."""
        self.moved = []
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
                self.services = {
                    key: service for key, service in self.services.items() if key[0] != name
                }
            case Do(Services.set_node_health, (name, status, output)):
                if name not in self.nodes:
                    return False
                self.nodes[name][1][GOSSIP_CHECK] = (status, output)
            case RegisterService(name, service):
                return self.register(name, service)
            case DeregisterService(name, service_id):
                self.services.pop((name, service_id), None)
            case Do(Services.set_check, (name, check_id, status, output)):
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
            case Do(Services.sync, (name, service, checks)):
                return self.sync(name, service, checks)
            case Do(Coordinates.update, ((coordinate,),)):
                if coordinate.node in self.nodes:
                    self.coordinates[coordinate.node] = coordinate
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

    def sync(self, name: str, service: Service | None, states: tuple[CheckState, ...]) -> bool:
        """Give a service or a node exactly these checks. One that moves is removed first."""
        if name not in self.nodes:
            return False
        own = (
            self.nodes[name]
            if service is None
            else self.services.setdefault((name, service.id), [service, {}])
        )
        for state in states:
            if (home := self.checks_with(name, state.id)) not in (None, {}) and home is not own[1]:
                del home[state.id]
                self.moved.append((name, state.id))
        health = {key: state for key, state in own[1].items() if key == GOSSIP_CHECK}
        own[:] = service or own[0], health | said(states)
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

    def kv(self, step: Any, index: int, stamp: float) -> bool:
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

    def key(self, step: Any, index: int, stamp: float) -> bool:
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
                for stored_key in list(self.keys):
                    if stored_key == key or (recurse and stored_key.startswith(key)):
                        del self.keys[stored_key]
        return True

    def write(self, key: str, value: bytes, flags: int, session: str, index: int) -> None:
        """Enter a key."""
        new = {"value": value, "flags": flags, "session": session}
        if key not in self.keys or self.keys[key] != self.keys[key] | new:
            self.keys[key] = {**new, "modified": index}

    def stands(self, session: SessionRecord) -> bool:
        """Return whether a session's node and checks exist, and no check is critical."""
        homes = [self.checks_with(session.node, check_id) for check_id in session.checks]
        if any((session.node, check_id) in self.moved for check_id in session.checks):
            return False
        return session.node in self.nodes and all(
            home is not None and home[check_id][0] is not Status.CRITICAL
            for home, check_id in zip(homes, session.checks, strict=True)
        )

    def end(self, session_id: str, index: int, stamp: float) -> None:
        """End a session."""
        session = self.sessions.pop(session_id)
        for key, entry in list(self.keys.items()):
            if entry["session"] == session_id:
                self.delays[key] = stamp + session.lock_delay
                if session.behaviour is Behaviour.DELETE:
                    del self.keys[key]
                else:
                    self.write(key, entry["value"], entry["flags"], "", index)

    def content(self, name: str) -> list[Any]:
        """Return what a lookup must contain."""
        return [
            (self.nodes[node][0], self.nodes[node][1], service, in_order(service, checks))
            for (node, _), (service, checks) in sorted(self.services.items())
            if service.name == name
        ]


def in_order(service: Service, checks: dict[str, Any]) -> list[Any]:
    """Return first the checks that a service defines, and then the others by ID."""
    ids = dict.fromkeys((*service.named_checks(), *sorted(checks)))
    return [(key, checks[key]) for key in ids if key in checks]


def content(registry: Store, name: str) -> list[Any]:
    """Return what a lookup does contain, in the model's terms."""
    return [
        (
            instance.node,
            said(instance.node_checks + ((instance.node_health,) if instance.node_health else ())),
            instance.service,
            list(said(instance.checks).items()),
        )
        for instance in instances(registry, name)
    ]


def said(states: tuple[CheckState, ...]) -> dict[str, tuple[Status, str]]:
    """Return checks in the model's terms."""
    return {state.id: (state.status, state.output) for state in states}


def carry_out(store: Store, command: Any) -> bool:
    """Apply a call, a step alone, or the steps of a transaction; return whether that succeeded."""
    if not isinstance(command, Do):
        steps = command if isinstance(command, tuple) else (command,)
        return store.do(Transactions.apply, steps).ok
    with suppress(Refused):
        store.do(command.command, *command.args)
        return True
    return False


def result_of(reply: Reply[Any]) -> Any:
    """Return a result without its index."""
    return reply.value.instances if isinstance(reply.value, View) else reply.value


class RegistryMachine(RuleBasedStateMachine):
    """Two replicas of one log, of which only the first answers reads in between, and a model."""

    REGISTRY: Any = Registry
    MODEL = Model
    READS = READS
    COARSE: tuple[Any, ...] = (Services.names,)
    """Reads whose index rises a little more often than their answer changes."""

    @initialize()
    def start(self) -> None:
        """Begin with two healthy nodes."""
        self.model = self.MODEL()
        self.replicas = [Store(self.REGISTRY()) for _ in range(2)]
        self.fences: dict[str, tuple[int, int]] = {}
        for name in NODES:
            health = Do(Services.set_node_health, (name, Status.PASSING, ""))
            self.apply([(RegisterNode(Node(name, "10.0.0.1")), 0), (health, 0)])

    @rule(entries=runs_of(operations))
    def apply(self, entries: list[tuple[Any, float]]) -> None:
        """Apply some commands to all replicas, and to the model."""
        first, after = self.replicas[0], self.observe()
        for command, pause in entries:
            for replica in self.replicas:
                replica.time += pause
            (ok,) = {carry_out(replica, command) for replica in self.replicas}
            is_transaction = isinstance(command, tuple)
            do = self.model.transact if is_transaction else self.model.do
            assert ok == do(command, first.index, first.time)
            before, after = after, self.observe()
            self.check_indexes(before, after, exact=not is_transaction)

    def observe(self) -> list[tuple[Any, int, Any]]:
        """Return what every read finds, with its index and the topics that its watch waits for."""
        store, found = self.replicas[0], []
        for query, args, kwargs in self.READS:
            reply = store.read(query, *args, **kwargs)
            found.append((result_of(reply), reply.index, store.depends))
        return found

    def check_indexes(self, before: list[Any], after: list[Any], *, exact: bool) -> None:
        """Check that an index moves exactly when a result changes, and that its watch wakes then.

        A command with several steps may change a value and change it back, which counts as a
        change. `exact` allows for that.
        """
        store = self.replicas[0]
        for read, (old, was, waiting), (new, now, _) in zip(self.READS, before, after, strict=True):
            if (new, now) != (old, was):
                assert not store.changed.isdisjoint(waiting), read
            if new != old:
                assert store.index == now, read
            else:
                assert was <= now <= store.index, read
                if old and exact and read[0] not in self.COARSE:
                    assert was == now, read

    @rule(source=st.integers(0, 1), to=st.integers(0, 1))
    def restore(self, source: int, to: int) -> None:
        """Restore a replica from the snapshot of another, or of itself."""
        self.replicas[to] = self.replicas[source].copy()

    @invariant()
    def replicas_are_equal(self) -> None:
        """Replicas of one log are equal."""
        assert self.replicas[0].state == self.replicas[1].state

    @invariant()
    def model_agrees(self) -> None:
        """The registry holds what the model holds, and aggregates statuses by the worst."""
        model = self.model
        for replica in self.replicas:
            for name in NAMES:
                assert model.content(name) == content(replica, name)
                for instance in instances(replica, name):
                    status = worst(state.status for state in instance.all_checks)
                    assert instance.healthy == (status is Status.PASSING)
            items = replica.read(Keys.items).value
            found = {
                entry.key: {
                    "value": entry.value,
                    "flags": entry.flags,
                    "session": entry.session,
                    "modified": entry.modify_index,
                }
                for entry in items
            }
            assert model.keys == found
            assert sorted(model.keys) == list(found)
            assert sorted(model.nodes) == node_names(replica)
            assert sorted(model.sessions) == [
                session.id for session in replica.read(Sessions.all).value
            ]
            assert list(replica.read(Coordinates.find).value) == [
                model.coordinates[name] for name in sorted(model.coordinates)
            ]

    @invariant()
    def locks_are_fenced(self) -> None:
        """A held key has a live holder, and a lock index above those of all holders before.

        The index may skip values, because swept tombstones leave only their highest index.
        """
        for entry in self.replicas[0].read(Keys.items).value:
            if entry.session:
                assert entry.session in self.model.sessions
                count = self.model.locks[entry.key]
                seen, fence = self.fences.get(entry.key, (0, 0))
                assert entry.lock_index >= fence + count - seen
                assert count > seen or entry.lock_index == fence
                self.fences[entry.key] = count, entry.lock_index


TestRegistry = RegistryMachine.TestCase
TestRegistry.settings = settings(max_examples=60, stateful_step_count=20, deadline=None)
