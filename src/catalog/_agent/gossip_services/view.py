"""The gossip instances of all live agents, as this agent knows them.

Each instance is one `rumor` record of its agent, and disappears with that record. One more record
holds the checks of the agent's node.

There is no log, so an index has two parts. Its high bits are the time at which this agent applied
the last change: they make it increase, even across restarts. Its low bits are a fingerprint of the
values: they are equal on all agents with the same data, so a reader can wait at any of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import blake2b
from logging import WARNING
from time import time_ns
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import trio

import rumor
from catalog._agent.gossip_services.records import PREFIX, Published
from catalog._agent.reconcile import SERVERS, node_of
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.log import log_event
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.values import ALIVE, GOSSIP, Instance, Node, NodeView
from quorumkit._bounded import BoundedDict

if TYPE_CHECKING:
    from catalog._cluster.members import KnownAgents


Topic: TypeAlias = tuple[str, str]
"""A kind of value and its name; an empty name stands for all values of this kind."""

FINGERPRINT_MODULUS: Final = 2**18
"""Two indexes stand for the same values if they differ by a multiple of this number."""
TICK_NANOSECONDS: Final = 125_000_000
"""The unit of time in an index. It keeps indexes below 2**53, which is safe in JavaScript."""
CATCH_UP_SECONDS: Final = 0.25
"""How long after its first contact an agent waits for the other agents' records."""
EMPTY_SERVICES_MAX: Final = 10_000
"""The maximum number of services without instances that are remembered as gossip services."""
NO_NODE_CHECKS: Final = b""
"""Stands for the record of a node that has no checks, and so publishes none."""

SERVICES: Final = ("services", "")
"""The `GossipView` topic whose index increases when a definition changes, but not a check."""
EVERYTHING: Final = ("everything", "")
"""The `GossipView` topic whose index increases with every change."""

MEMBERSHIP_EVENTS: Final = (rumor.Joined, rumor.Updated, rumor.Failed, rumor.Left)


class _Record(NamedTuple):
    data: bytes
    instance: Instance | None
    """`None` if the record is invalid, or is not allowed."""

    def is_current(self, data: bytes, node: Node | None) -> bool:
        """Return whether this record was decoded from this data, and for this node."""
        has_same_node = self.instance is None or self.instance.node == node
        return has_same_node and self.data == data


class GossipView:
    """The decoded records, with an index for each topic that readers can wait for."""

    def __init__(
        self,
        config: AgentConfig,
        gossip: rumor.Agent,
        agents: KnownAgents,
        is_allowed: Callable[[str], bool] | None = None,
    ) -> None:
        self._config = config
        self._gossip = gossip
        self._agents = agents
        self.serverless: bool = config.serverless
        self.is_allowed: Callable[[str], bool] = is_allowed or config.acl.allows_gossip
        """Tells whether the service of a name may use gossip replication."""

        self.by_name: dict[str, dict[tuple[str, str], Instance]] = {}
        """The instances, by lower-case service name and then by `Instance.key`."""
        self._by_node: dict[str, dict[str, _Record]] = {}
        """The records of instances, by agent and then by the record's key."""
        self._node_checks: dict[str, bytes] = {}
        """The record with the node's checks, by agent."""
        self._empty_services = BoundedDict[str, None](EMPTY_SERVICES_MAX)
        """The names in `by_name` that no longer have instances."""

        self.indexes: dict[Topic, int] = {}
        """The index of each topic. Empty while no agent uses gossip replication."""
        self._members_fingerprint = 0
        """The fingerprint of the live agents; it is kept only in a cluster without servers."""
        self._waiters: dict[Topic, dict[trio.CancelScope, None]] = {}

        self._caught_up = False
        self.restoring: trio.Event | None = None
        """While the agent is publishing its saved services, an event that signals completion."""

    @property
    def partial(self) -> bool:
        """True while instances may be missing, because this agent has not reached the others yet.

        This applies only to an agent that is not a server, and that reached no other at its start.
        """
        return self._agents.missed_others and not self._caught_up and not self._config.server

    def index(self, topic: Topic) -> int:
        """Return the index of a topic, even if it has never had a value."""
        return self.indexes.get(topic, FINGERPRINT_MODULUS)

    def check_allowed(self, name: str) -> None:
        """Raise `ValueError` unless a service of this name may use gossip replication."""
        if name.lower() == SERVERS:
            raise ValueError(f"the service {name!r} lists the servers: choose another name")
        if not self.is_allowed(name):
            raise ValueError(
                f"with access control, service {name!r} may use gossip replication only if "
                f"acl.gossip_services names it"
            )

    def nodes(self, only: str | None = None) -> Iterator[NodeView]:
        """Yield the nodes that have instances. In a serverless cluster, yield all live nodes.

        If `only` is given, yield only the nodes with that name.
        """
        agents = self._agents.known
        for name in self._agent_names(only):
            instances = self._instances_on(name)
            if instances:
                yield _view_of_node_with(instances)
            elif self.serverless and agents[name].alive:
                node = self._node(name)
                if node is not None:
                    yield NodeView(node, ALIVE, create_index=0, modify_index=0)

    def _instances_on(self, agent_name: str) -> tuple[Instance, ...]:
        """Return an agent's valid instances, sorted by ID."""
        records = sorted(self._by_node.get(agent_name, {}).items())
        return tuple(record.instance for _key, record in records if record.instance)

    def _agent_names(self, only: str | None) -> list[str]:
        """Return the names of all agents, or just those that match `only`.

        An exact match wins. If there is none, case is ignored.
        """
        agents = self._agents.known
        if only is None:
            return list(agents)
        if only in agents:
            return [only]
        return [name for name in agents if name.lower() == only.lower()]

    @contextmanager
    def until_change(self, topic: Topic) -> Iterator[trio.CancelScope]:
        """Cancel the block when the index of a topic changes."""
        waiting = self._waiters.setdefault(topic, {})
        with trio.CancelScope() as scope:
            waiting[scope] = None
            try:
                yield scope
            finally:
                del waiting[scope]
                if not waiting:
                    del self._waiters[topic]

    async def run(self) -> None:
        """Follow the records until cancelled."""
        self.refresh_all()  # at once, because the first reads may already be waiting
        async with self._gossip.subscribe() as events, trio.open_nursery() as nursery:
            nursery.start_soon(self._catch_up)
            self.refresh_all()  # records may have changed before the subscription began
            async for event in events:
                if isinstance(event, rumor.RecordChanged):
                    self.refresh(event.owner)
                elif isinstance(event, rumor.EventsLost):
                    self.refresh_all()
                elif isinstance(event, MEMBERSHIP_EVENTS):
                    self._refresh_members()

    async def _catch_up(self) -> None:
        """End the `partial` state shortly after the first contact, and wake the readers."""
        if not self.partial:
            return
        while len(self._agents.known) == 1:  # this agent knows only itself
            await self._agents.wait_change()
        await trio.sleep(CATCH_UP_SECONDS)
        self._caught_up = True
        awaited_topics = [topic for topic in self._waiters if topic in self.indexes]
        zero_changes = dict.fromkeys(awaited_topics, 0)  # no value has changed
        self.touch(zero_changes)

    def refresh_all(self, *, decode_all: bool = False) -> None:
        """Read the records of all agents again; see `refresh`."""
        self._refresh_members()
        former_and_current_owners = dict.fromkeys((*self._by_node, *self._gossip.records(PREFIX)))
        for owner in former_and_current_owners:
            self.refresh(owner, decode_all=decode_all)

    def reconsider(self) -> None:
        """Decode all records again, because other services may be allowed now."""
        self.refresh_all(decode_all=True)

    def _refresh_members(self) -> None:
        """Advance the index of `EVERYTHING` after a change of membership.

        Only a serverless cluster needs this, because there the list of nodes is the list of agents.
        """
        if not self.serverless:
            return
        self._agents.read()
        members = self._agents.known.values()
        summary = [(member.name, member.address, member.alive) for member in members]
        fingerprint = _fingerprint(summary)
        self.touch({EVERYTHING: fingerprint - self._members_fingerprint})
        self._members_fingerprint = fingerprint

    def refresh(self, owner: str, *, decode_all: bool = False) -> None:
        """Read the records of one agent again. Unless `decode_all`, skip the unchanged ones."""
        by_owner = self._gossip.records(PREFIX, owner=owner)
        published = dict(by_owner.get(owner, {}))
        node_checks = published.pop(PREFIX, NO_NODE_CHECKS)
        if node_checks != self._node_checks.get(owner, NO_NODE_CHECKS):
            decode_all = True  # each instance contains the checks of its node
        records = self._by_node.setdefault(owner, {})
        node = self._node(owner) if published else None
        for key in {**records, **published}:
            if key in published:
                data = published[key]
                is_current = key in records and records[key].is_current(data, node)
                if decode_all or not is_current:
                    instance = None if node is None else self._decode(node, key, data, node_checks)
                    records[key] = self._replace_record(records.get(key), data, instance)
            else:
                removed = records.pop(key)
                self._replace_instance(removed.instance, new=None)
        if records:
            self._node_checks[owner] = node_checks
        else:
            del self._by_node[owner]
            self._node_checks.pop(owner, None)

    def _replace_record(
        self, old: _Record | None, data: bytes, instance: Instance | None
    ) -> _Record:
        """Replace an old record's instance with the one decoded from `data`; return its record."""
        old_instance = None if old is None else old.instance
        stored_instance = self._replace_instance(old_instance, instance)
        return _Record(data, stored_instance)

    def _node(self, name: str) -> Node | None:
        """Return the node of a gossip member, or `None` if it is unknown or is not an agent."""
        self._agents.read()
        try:
            return node_of(self._agents.known[name])
        except (KeyError, TypeError, ValueError):
            return None

    def _decode(self, node: Node, key: str, data: bytes, node_record: bytes) -> Instance | None:
        """Return the instance in a record. Log an invalid or forbidden one, and return `None`.

        `node_record` holds the checks of the instance's node, or is `NO_NODE_CHECKS`.
        """
        try:
            node_checks = Published.decode(node_record).checks if node_record else ()
            record = Published.decode(data)
            if record.service is None:
                raise ValueError("it has no service")  # noqa: TRY301 - it is logged like the others
            self.check_allowed(record.service.name)
        except ValueError as error:
            text = "ignoring the record %(key)r of agent %(member)r: %(error)s"
            log_event(WARNING, "record_ignored", text, key=key, member=node.name, error=str(error))
            return None
        service = evolve_unchecked(record.service, id=key.removeprefix(PREFIX), replication=GOSSIP)
        return Instance(
            node,
            service,
            ALIVE,
            record.checks,
            create_index=0,
            modify_index=0,
            node_checks=node_checks,
        )

    def _replace_instance(self, old: Instance | None, new: Instance | None) -> Instance | None:
        """Replace `old` with `new`, and return `new` with its indexes filled in.

        `old` is `None` to add an instance, and `new` is `None` to remove one.
        """
        self.touch(_fingerprint_changes(old, new))
        if old is not None:
            del self.by_name[_name_of(old)][old.key]
        if new is not None:
            new = self._add_instance(new, replacing=old)
        if old is not None and not self.by_name[_name_of(old)]:
            self._remember_empty(_name_of(old))
        return new

    def _add_instance(self, instance: Instance, *, replacing: Instance | None) -> Instance:
        """Give an instance the current index of its service, store it and return it."""
        name = _name_of(instance)
        modified = self.indexes["service", name]
        created = modified if replacing is None else replacing.create_index
        service = evolve_unchecked(instance.service, create_index=created, modify_index=modified)
        instance = evolve_unchecked(
            instance, service=service, create_index=created, modify_index=modified
        )
        self.by_name.setdefault(name, {})[instance.key] = instance
        self._empty_services.pop(name, None)
        return instance

    def _remember_empty(self, name: str) -> None:
        """Note that a service has no instances left. At the limit, forget the oldest such one."""
        evicted = self._empty_services.put(name, None)
        if evicted is not None:
            oldest, _ = evicted
            del self.by_name[oldest]
            del self.indexes["service", oldest]

    def touch(self, changes: Mapping[Topic, int]) -> None:
        """Advance the indexes of topics, and wake their readers.

        `changes` maps each topic to the amount to add to its fingerprint, which may be zero.
        """
        now = time_ns() // TICK_NANOSECONDS
        for topic, change in changes.items():
            ticks, fingerprint = divmod(self.index(topic), FINGERPRINT_MODULUS)
            fingerprint = (fingerprint + change) % FINGERPRINT_MODULUS
            ticks = max(ticks + 1, now)  # the index must increase even if the clock does not
            self.indexes[topic] = ticks * FINGERPRINT_MODULUS + fingerprint
            for scope in self._waiters.get(topic, ()):
                scope.cancel()


def _view_of_node_with(instances: tuple[Instance, ...]) -> NodeView:
    """Return the view of the node that runs these instances. There must be at least one."""
    first = instances[0]  # each instance contains its node and the node's checks
    return NodeView(
        first.node,
        ALIVE,
        create_index=0,
        modify_index=0,
        instances=instances,
        checks=first.node_checks,
    )


def _name_of(instance: Instance) -> str:
    """Return the key of an instance's service in `GossipView.by_name`."""
    return instance.service.name.lower()


def _fingerprint_changes(old: Instance | None, new: Instance | None) -> Counter[Topic]:
    """Return what the replacement of an instance adds to the fingerprint of each topic.

    A topic's fingerprint is the sum over its instances, so the order of changes does not matter.
    """
    changes: Counter[Topic] = Counter()
    for instance, sign in ((old, -1), (new, 1)):
        if instance is None:
            continue
        service = evolve_unchecked(instance.service, create_index=0, modify_index=0)
        with_checks = _fingerprint(instance.node, service, instance.checks, instance.node_checks)
        without_checks = _fingerprint(instance.node, service)
        changes["service", _name_of(instance)] += sign * with_checks
        changes[EVERYTHING] += sign * with_checks
        changes[SERVICES] += sign * without_checks
    if changes[SERVICES] == 0:  # only checks have changed, which must not wake its readers
        del changes[SERVICES]
    return changes


def _fingerprint(*values: object) -> int:
    """Return a number that is the same on all agents for equal values."""
    text = ascii(values)
    digest = blake2b(text.encode(), digest_size=8).digest()
    return int.from_bytes(digest)
