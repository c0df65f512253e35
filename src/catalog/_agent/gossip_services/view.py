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
from typing import TYPE_CHECKING, Final, TypeAlias

import trio

import rumor
from catalog._agent.gossip_services.records import PREFIX, Published
from catalog._agent.reconcile import SERVERS, node_of
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.log import log_event
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.values import ALIVE, GOSSIP, Instance, Node, NodeView

if TYPE_CHECKING:
    from catalog._cluster.members import KnownAgents


Topic: TypeAlias = tuple[str, str]
"""A kind of value and its name; an empty name stands for all values of this kind."""

FINGERPRINT_MODULUS: Final = 2**18
"""Two indexes stand for the same values if they differ by a multiple of this number."""
TICK_NANOSECONDS: Final = 125_000_000
"""The unit of time in an index. It keeps indexes below 2**53, which is safe in JavaScript."""
CATCH_UP_SECONDS: Final = 0.25
"""The time in which the records of the other agents follow the first contact."""
EMPTY_SERVICES_MAX: Final = 10_000
"""The maximum number of services without instances that are remembered as gossip services."""

SERVICES: Final = ("services", "")
EVERYTHING: Final = ("everything", "")
"""The `GossipView` topic whose index increases with every change."""

MEMBERSHIP: Final = (rumor.Joined, rumor.Updated, rumor.Failed, rumor.Left)


class GossipView:
    """The decoded records, with an index for each topic that readers can wait for."""

    def __init__(
        self,
        config: AgentConfig,
        gossip: rumor.Agent,
        agents: KnownAgents,
        is_allowed: Callable[[str], bool] | None = None,
    ) -> None:
        self.is_allowed: Callable[[str], bool] = is_allowed or config.acl.allows_gossip
        self.by_name: dict[str, dict[tuple[str, str], Instance]] = {}
        """The instances, keyed by lower-case service name."""
        self.indexes: dict[Topic, int] = {}
        """The index of each topic. Empty while no agent uses gossip replication."""
        self.serverless: bool = config.serverless
        self._config = config
        self._gossip = gossip
        self._agents = agents
        self._by_node: dict[str, dict[str, tuple[bytes, Instance | None]]] = {}
        """The records of each agent; invalid ones have no instance."""
        self._node_checks: dict[str, bytes] = {}
        self._members_fingerprint = 0
        """The fingerprint of the live agents; it is kept only in a cluster without servers."""
        self._caught_up = False
        self.restoring: trio.Event | None = None
        """While the agent is publishing its saved services, an event that signals completion."""
        self._empty_services: dict[str, None] = {}
        self._waiters: dict[Topic, dict[trio.CancelScope, None]] = {}

    @property
    def partial(self) -> bool:
        """True until an agent that started alone has heard from the others that it knows of."""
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
        """Yield the nodes that have instances, or in a serverless cluster every live agent's."""
        known = self._agents.known
        names = list(known) if only is None else [only]
        if only is not None and only not in known:
            names = [name for name in known if name.lower() == only.lower()]
        for name in names:
            records = sorted(self._by_node.get(name, {}).items())
            found = tuple(instance for _, (_, instance) in records if instance is not None)
            if found:
                yield NodeView(found[0].node, ALIVE, 0, 0, found, found[0].node_checks)
            elif self.serverless and known[name].alive and (node := self._node(name)):
                yield NodeView(node, ALIVE, 0, 0)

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
            self.refresh_all()
            async for event in events:
                if isinstance(event, rumor.RecordChanged):
                    self.refresh(event.owner)
                elif isinstance(event, rumor.EventsLost):
                    self.refresh_all()
                elif isinstance(event, MEMBERSHIP):
                    self._refresh_members()

    async def _catch_up(self) -> None:
        if self.partial:
            while len(self._agents.known) == 1:
                await self._agents.wait_change()
            await trio.sleep(CATCH_UP_SECONDS)
            self._caught_up = True
            self.touch({topic: 0 for topic in self._waiters if topic in self.indexes})

    def refresh_all(self) -> None:
        """Read the records of all agents again."""
        self._refresh_members()
        for owner in (*self._by_node, *self._gossip.records(PREFIX)):
            self.refresh(owner)

    def reconsider(self) -> None:
        """Decode all records again, because other services may be allowed now."""
        for held in self._by_node.values():
            held.update({key: (b"", instance) for key, (_, instance) in held.items()})
        self.refresh_all()

    def _refresh_members(self) -> None:
        if self.serverless:
            self._agents.read()
            known = self._agents.known.values()
            before = self._members_fingerprint
            self._members_fingerprint = _fingerprint(
                [(member.name, member.address, member.alive) for member in known]
            )
            self.touch({EVERYTHING: self._members_fingerprint - before})

    def refresh(self, owner: str) -> None:
        """Read the records of one agent again."""
        records = dict(self._gossip.records(PREFIX, owner=owner).get(owner, {}))
        checks = records.pop(PREFIX, b"")
        has_new_checks = checks != self._node_checks.pop(owner, b"")
        held = self._by_node.setdefault(owner, {})
        node = self._node(owner) if records else None
        for key in {**held, **records}:
            data, old = held.get(key, (None, None))
            if key not in records:
                del held[key]
                self._replace_instance(old, None)
            elif data != records[key] or has_new_checks or (old is not None and old.node != node):
                new = None if node is None else self._decode(node, key, records[key], checks)
                held[key] = records[key], self._replace_instance(old, new)
        if held:
            self._node_checks[owner] = checks
        else:
            del self._by_node[owner]

    def _node(self, name: str) -> Node | None:
        self._agents.read()
        try:
            return node_of(self._agents.known[name])
        except (KeyError, TypeError, ValueError):
            return None  # its metadata is not that of an agent

    def _decode(self, node: Node, key: str, data: bytes, checks: bytes) -> Instance | None:
        try:
            node_checks = Published.decode(checks).checks if checks else ()
            record = Published.decode(data)
            if record.service is None:
                raise ValueError("it has no service")  # noqa: TRY301 - it is logged like the others
            self.check_allowed(record.service.name)
        except ValueError as error:
            text = "ignoring the record %(key)r of agent %(member)r: %(error)s"
            log_event(WARNING, "record_ignored", text, key=key, member=node.name, error=str(error))
            return None
        service = evolve_unchecked(record.service, id=key.removeprefix(PREFIX), replication=GOSSIP)
        return Instance(node, service, ALIVE, record.checks, 0, 0, node_checks)

    def _replace_instance(self, old: Instance | None, new: Instance | None) -> Instance | None:
        """Store an instance in place of another one; return it with its indexes."""
        names = [instance.service.name.lower() for instance in (old, new) if instance is not None]
        if not names:
            return None
        changes: Counter[Topic] = Counter()
        for instance, sign in ((old, -1), (new, 1)):
            if instance is not None:
                service = evolve_unchecked(instance.service, create_index=0, modify_index=0)
                definition = sign * _fingerprint(instance.node, service)
                fingerprint_delta = sign * _fingerprint(
                    instance.node, service, instance.checks, instance.node_checks
                )
                changes.update(
                    {
                        ("service", service.name.lower()): fingerprint_delta,
                        EVERYTHING: fingerprint_delta,
                    }
                )
                changes[SERVICES] += definition
        if not changes[SERVICES]:
            del changes[SERVICES]
        self.touch(changes)
        index = self.indexes["service", names[-1]]
        if old is not None:
            del self.by_name[names[0]][old.key]
        if new is not None:
            created = index if old is None else old.create_index
            service = evolve_unchecked(new.service, create_index=created, modify_index=index)
            new = evolve_unchecked(new, service=service, create_index=created, modify_index=index)
            self.by_name.setdefault(names[-1], {})[new.key] = new
            self._empty_services.pop(names[-1], None)
        if not self.by_name[names[0]]:
            self._empty_services[names[0]] = None
        if len(self._empty_services) > EMPTY_SERVICES_MAX:
            oldest = next(iter(self._empty_services))
            del self._empty_services[oldest], self.by_name[oldest], self.indexes["service", oldest]
        return new

    def touch(self, changes: Mapping[Topic, int]) -> None:
        """Advance the indexes of topics, add to their fingerprints, and wake their readers."""
        now = time_ns() // TICK_NANOSECONDS
        for topic, change in changes.items():
            ticks, fingerprint = divmod(self.index(topic), FINGERPRINT_MODULUS)
            fingerprint = (fingerprint + change) % FINGERPRINT_MODULUS
            self.indexes[topic] = max(ticks + 1, now) * FINGERPRINT_MODULUS + fingerprint
            for scope in self._waiters.get(topic, ()):
                scope.cancel()


def _fingerprint(*values: object) -> int:
    """Return a number that is the same on all agents for equal values."""
    return int.from_bytes(blake2b(ascii(values).encode(), digest_size=8).digest())
