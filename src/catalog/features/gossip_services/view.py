"""The gossip instances of all living agents, as this agent knows them.

Each instance is one `rumor` record of its agent, and disappears with that record. There is no log,
so the index of a change is the time at which this agent applied it, in microseconds since 1970. It
grows across restarts, and is similar on all agents.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from time import time_ns
from typing import TYPE_CHECKING, Final, TypeAlias

import trio
from attrs import frozen

import rumor
from catalog import AgentConfig, evolve_unchecked, loads
from catalog.features.services.reconcile import ALIVE, SERVERS, node_of
from catalog.features.services.values import GOSSIP, CheckState, Instance, Node, NodeView, Service

if TYPE_CHECKING:
    from catalog import KnownAgents


log = logging.getLogger("catalog")

Topic: TypeAlias = tuple[str, str]
"""A kind of value and its name; an empty name stands for all values of this kind."""

PREFIX: Final = "s/"
"""The key of an instance's record is this prefix and the service's ID."""
VACANT_MAX: Final = 10_000
"""Services without instances that are still known as gossip services."""

NAMES: Final = ("names", "")
"""The topic of the list of services that have or had instances."""
SERVICES: Final = ("services", "")
EVERYTHING: Final = ("everything", "")

MEMBERSHIP: Final = (rumor.Joined, rumor.Updated, rumor.Failed, rumor.Left)


@frozen
class Published:
    """The value of a record; the service lacks the definitions of checks, which may be secret."""

    service: Service
    checks: tuple[CheckState, ...] = ()
    node_checks: tuple[CheckState, ...] = ()


class GossipView:
    """The decoded records, with an index for each topic that readers can wait for."""

    def __init__(self, config: AgentConfig, gossip: rumor.Agent, agents: KnownAgents) -> None:
        self.by_name: dict[str, dict[tuple[str, str], Instance]] = {}
        self.indexes: dict[Topic, int] = {}
        """Empty as long as no agent uses gossip replication."""
        self._config = config
        self._gossip = gossip
        self._agents = agents
        self._by_node: dict[str, dict[str, tuple[bytes, Instance | None]]] = {}
        """The records of each agent; invalid ones have no instance."""
        self._vacant: dict[str, None] = {}
        self._waiting: dict[Topic, dict[trio.CancelScope, None]] = {}

    def check_allowed(self, name: str) -> None:
        """Raise `ValueError` unless a service of this name may use gossip replication."""
        if name == SERVERS:
            raise ValueError(f"the service {name!r} lists the servers: choose another name")
        if not self._config.acl.allows_gossip(name):
            raise ValueError(
                f"with access control, service {name!r} may use gossip replication only if "
                f"acl.gossip_services names it on all agents"
            )

    def nodes(self, only: str | None = None) -> Iterator[NodeView]:
        """Yield the nodes that have instances; without servers, those of all living agents."""
        known = self._agents.known
        for name in known if only is None else known.keys() & {only}:
            records = sorted(self._by_node.get(name, {}).items())
            found = tuple(one for _, (_, one) in records if one is not None)
            if found:
                yield NodeView(found[0].node, ALIVE, 0, 0, found, found[0].node_checks)
            elif self._config.serverless and known[name].alive and (node := self._node(name)):
                yield NodeView(node, ALIVE, 0, 0)

    @contextmanager
    def until_change(self, topic: Topic) -> Iterator[None]:
        """Cancel the block when the index of a topic changes."""
        waiting = self._waiting.setdefault(topic, {})
        with trio.CancelScope() as scope:
            waiting[scope] = None
            try:
                yield
            finally:
                del waiting[scope]
                if not waiting:
                    del self._waiting[topic]

    async def run(self) -> None:
        """Follow the records until cancelled."""
        self.refresh_all()  # at once, because the first reads may already be waiting
        async with self._gossip.subscribe() as events:
            self.refresh_all()
            async for event in events:
                if isinstance(event, rumor.RecordChanged):
                    self.refresh(event.owner)
                elif isinstance(event, rumor.EventsLost):
                    self.refresh_all()
                elif self._config.serverless and isinstance(event, MEMBERSHIP):
                    self._agents.read()
                    self._touch()

    def refresh_all(self) -> None:
        """Read the records of all agents again."""
        for owner in (*self._by_node, *self._gossip.records(PREFIX)):
            self.refresh(owner)

    def refresh(self, owner: str) -> None:
        """Read the records of one agent again."""
        records = self._gossip.records(PREFIX, owner=owner).get(owner, {})
        held = self._by_node.setdefault(owner, {})
        node = self._node(owner) if records else None
        for key in {**held, **records}:
            data, old = held.get(key, (None, None))
            if key not in records:
                del held[key]
                self._replace(old, None)
            elif data != records[key] or (old is not None and old.node != node):
                new = None if node is None else self._decode(node, key, records[key])
                held[key] = records[key], self._replace(old, new)
        if not held:
            del self._by_node[owner]

    def _node(self, name: str) -> Node | None:
        self._agents.read()
        try:
            return node_of(self._agents.known[name])
        except (KeyError, TypeError, ValueError):
            return None  # its metadata is not that of an agent

    def _decode(self, node: Node, key: str, data: bytes) -> Instance | None:
        try:
            one = loads(data, Published, validate=True)
            self.check_allowed(one.service.name)
        except ValueError as error:
            log.warning("ignoring the record %r of agent %r: %s", key, node.name, error)
            return None
        service = evolve_unchecked(one.service, id=key.removeprefix(PREFIX), replication=GOSSIP)
        return Instance(node, service, ALIVE, one.checks, 0, 0, one.node_checks)

    def _replace(self, old: Instance | None, new: Instance | None) -> Instance | None:
        """Store an instance in place of another one; return it with its indexes."""
        names = [one.service.name for one in (old, new) if one is not None]
        if not names:
            return None
        topics: list[Topic] = [("service", name) for name in names]
        if (old and old.service) != (new and new.service):
            topics.append(SERVICES)
        if names[-1] not in self.by_name:
            topics.append(NAMES)
        index = self._touch(*topics)
        if old is not None:
            del self.by_name[names[0]][old.key]
        if new is not None:
            created = index if old is None else old.create_index
            service = evolve_unchecked(new.service, create_index=created, modify_index=index)
            new = evolve_unchecked(new, service=service, create_index=created, modify_index=index)
            self.by_name.setdefault(names[-1], {})[new.key] = new
            self._vacant.pop(names[-1], None)
        if not self.by_name[names[0]]:
            self._vacant[names[0]] = None
        if len(self._vacant) > VACANT_MAX:
            oldest = next(iter(self._vacant))
            del self._vacant[oldest], self.by_name[oldest], self.indexes["service", oldest]
        return new

    def _touch(self, *topics: Topic) -> int:
        index = max(self.indexes.get(EVERYTHING, 0) + 1, time_ns() // 1000)
        for topic in (EVERYTHING, *topics):
            self.indexes[topic] = index
            for scope in self._waiting.get(topic, ()):
                scope.cancel()
        return index
