"""The agent: the public interface to one cluster member."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from types import MappingProxyType

import trio
from attrs import asdict

from quorumkit._net.addresses import address_list
from rumor._core.effects import (
    RecordChanged,
    Unreachable,
)
from rumor._core.events import (
    BroadcastRequested,
    ForceLeaveRequested,
    JoinRequested,
    LeaveRequested,
    MetaChanged,
    PublishRequested,
    SeedResolved,
)
from rumor._core.messages import Address, Coordinate, Name
from rumor._core.record_set import record_size
from rumor._errors import (
    ConfigError,
    NotFailed,
    Overloaded,
    ProtocolError,
    TooLarge,
)
from rumor._seeds import Seed, check_seed
from rumor._trio.driver import Driver
from rumor._trio.keys import RESERVED, ClusterKeys
from rumor._trio.polls import Poll, query_requested
from rumor._trio.statistics import AgentStatistics
from rumor._trio.subscription import Subscription
from rumor._trio.view import AgentEvent, Member, initial_events, member_of
from rumor.wire._codec import encode_meta
from rumor.wire._fields import check_event_name, check_payload, check_record_key


class Agent(Driver):
    """A running cluster member, created by :func:`~rumor.open_agent`."""

    @property
    def address(self) -> Address:
        """The address at which others reach this member."""
        return self._me.address

    @property
    def members(self) -> Mapping[Name, Member]:
        """All known members by name, including this one and any that have failed or left."""
        changes, members = self._members
        if changes != self._swim.changes:
            peers = self._swim.members
            changed = self._swim.changed_since(changes)
            updated = {} if changed is None else members.copy()
            for name in peers if changed is None else changed:
                if name in peers:
                    updated[name] = member_of(peers[name])
                else:
                    updated.pop(name, None)
            members = MappingProxyType(updated)
            self._members = self._swim.changes, members
        return members

    def distance(self, name: Name) -> float | None:
        """Return the round-trip time to a member in seconds: the median of the last few pings.

        Returns ``None`` until the member has answered a ping. To estimate the distance between two
        other members, use their coordinates (:meth:`coordinate_of`), which converge within a few
        minutes.
        """
        return self._swim.distance(name)

    @property
    def coordinate(self) -> Coordinate:
        """The network coordinate of this member."""
        return self._swim.coordinate

    def coordinate_of(self, name: Name) -> Coordinate | None:
        """Return a member's network coordinate, or ``None`` if it has not sent one yet."""
        return self._swim.coordinate_of(name)

    async def join(self, seeds: Sequence[Seed]) -> int:
        """Join the cluster through these seeds; return how many of them answered.

        Returns soon after the first seed answers, and contacts the rest in the background. The
        agent remembers the seeds and retries them if it loses contact with the members there. If
        the seeds lead only to the agent itself, the result is 0.

        Raises :class:`~rumor.JoinFailed` if none answered, :class:`~rumor.ConfigError` for an
        invalid seed, and :class:`~rumor.AgentClosed` after :meth:`leave`.
        """
        self._check_open()
        seeds = address_list(seeds)
        checksums = self._seeds.add([check_seed(seed) for seed in seeds])
        call_id = next(self._call_ids)
        call = self._start_call(JoinRequested(call_id, checksums), call_id)
        for checksum in checksums:
            self._nursery.start_soon(self._resolve_seeds, call_id, checksum)
        answered = await self._wait_for_call(call, call_id)
        if seeds and answered == 0:
            self._seeds.report_failed_join(self._me, checksums, self._streams)
        return answered

    async def rejoin(self, members: Mapping[Name, Address]) -> None:
        """Contact members that were known before a restart, until one of them answers."""
        call_id = next(self._call_ids)
        call = self._start_call(JoinRequested(call_id, (0,)), call_id)
        contacts = tuple((address, name) for name, address in members.items())
        self._step(SeedResolved(call_id, 0, contacts))
        await self._wait_for_call(call, call_id)

    def set_cluster_id(self, cluster_id: str) -> None:
        """Set the cluster ID, and ignore members with another ID even if their names match.

        Use this if the cluster acquires a unique ID after it starts. Members without an ID can
        still talk to everyone, so that they can join and learn it.
        """
        self._datagrams.wire.set_cluster_id(cluster_id)

    def filter_inbound(self, accepts_inbound: Callable[[], bool]) -> None:
        """Filter messages from members that have a cluster ID, until this member has one too.

        Such a member may be trying to reach a former peer that had this name and address. Its
        messages are accepted only if `accepts_inbound` returns true. Joins through seeds name no
        member and are never filtered. `accepts_inbound` runs in the trio thread and must not block.
        """
        self._datagrams.wire.accepts_inbound = accepts_inbound

    async def leave(self) -> None:
        """Leave the cluster gracefully, waiting a few seconds at most for acknowledgements.

        Other members report this member as left rather than failed. The agent keeps responding
        until its block exits, but no longer takes part in the cluster.
        """
        self._check_open(allow_left=True)
        call_id = next(self._call_ids)
        await self._wait_for_call(self._start_call(LeaveRequested(call_id), call_id), call_id)
        if self._snapshot is not None:
            await self._snapshot.write()

    @property
    def conflicts(self) -> dict[Name, Address]:
        """The names claimed by two members, each mapped to the second member's address."""
        return {name: event.rival for name, event in self._publisher.conflicts.items()}

    async def force_leave(self, name: Name) -> None:
        """Declare that a failed member has left and will not return (Serf's force-leave).

        If the member turns out to be alive, it refutes this and rejoins. If it has already left,
        the call does nothing. Raises :class:`~rumor.NotFailed` if the member is unknown or
        is listed as live.
        """
        self._check_open()
        call_id = next(self._call_ids)
        call = self._start_call(ForceLeaveRequested(call_id, name), call_id)
        if await self._wait_for_call(call, call_id) == 0:
            raise NotFailed(f"{self.name} does not know a failed member {name!r}")

    async def set_meta(self, meta: Mapping[str, str]) -> None:
        """Replace the metadata of this member.

        Raises :class:`~rumor.TooLarge` if the metadata exceeds 512 bytes when encoded.
        """
        self._check_open()
        self._step(MetaChanged(encode_meta(meta)))
        await trio.lowlevel.checkpoint()

    async def publish(self, key: str, value: bytes | None) -> None:
        """Publish a record, or delete it if `value` is ``None``.

        Returns immediately; the change spreads by gossip. All members drop the record when this
        member fails, leaves or restarts.

        Raises :class:`~rumor.TooLarge` if the key is not 1 to 512 bytes long, or if this
        member's keys and values, plus 16 bytes per record, would exceed ``records_bytes_max``.
        """
        self._check_open()
        if value is not None and type(value) is not bytes:
            raise TypeError(f"the value must be bytes or None, not {value!r:.50}")
        try:
            check_record_key(key)
        except ProtocolError as error:
            raise TooLarge(str(error)) from error
        mine = self._swim.records.get(self.name)
        size = record_size(key, value) if mine is None else mine.size_with(key, value)
        if size > (limit := self._config.records_bytes_max):
            raise TooLarge(
                f"the records of {self.name} would take {size} bytes, and the limit is {limit}: "
                f"shorten or delete some"
            )
        self._step(PublishRequested(key, value))
        await trio.lowlevel.checkpoint()

    def records(
        self, prefix: str = "", *, owner: Name | None = None
    ) -> dict[Name, dict[str, bytes]]:
        """Return the records of all live members, or of `owner`, as ``{owner: {key: value}}``.

        Only keys that start with `prefix` are included, and only members that have such keys.
        """
        sets = self._swim.records
        found: dict[Name, dict[str, bytes]] = {}
        for name in sets if owner is None else sets.keys() & {owner}:
            for key, (_, value) in sets[name].entries.items():
                if key.startswith(prefix):
                    found.setdefault(name, {})[key] = value
        return found

    async def broadcast(self, name: str, payload: bytes = b"") -> None:
        """Send a user event to all members.

        Every subscription, including those on this member, receives either the event (once) or
        :class:`~rumor.EventsLost`. An agent that has not joined its cluster yet sends the event
        after joining.

        Raises :class:`~rumor.TooLarge` if the name exceeds 64 bytes or the payload 512 bytes,
        and :class:`~rumor.Overloaded` if too many events are queued.
        """
        self._check_open()
        call_id = next(self._call_ids)
        try:
            event = BroadcastRequested(call_id, check_event_name(name), check_payload(payload))
        except ProtocolError as error:
            raise TooLarge(str(error)) from error
        if await self._wait_for_call(self._start_call(event, call_id), call_id) == 0:
            raise Overloaded("too many events wait to be sent: try again")

    @asynccontextmanager
    async def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        names: Iterable[Name] = (),
        tags: Mapping[str, str] = MappingProxyType({}),
        acks: bool = False,
        relays: int = 0,
        timeout: float | None = None,
    ) -> AsyncIterator[Poll]:
        """Send a query to all members, including this one, and collect the answers.

        Args:
            name: the query's name, at most 64 bytes.
            payload: its parameters, at most 512 bytes.
            names: only these members answer; by default all.
            tags: only members whose metadata contains all of these pairs answer.
            acks: ask each receiver to acknowledge the query; see :attr:`Poll.acknowledged`.
            relays: how many other members relay each answer, at most 8; for lossy networks.
            timeout: how long to collect answers, in seconds. The default scales with cluster size.

        Raises :class:`~rumor.TooLarge` if a limit is exceeded, and :class:`~rumor.Overloaded`
        while too many queries are open or too many events are queued. In both cases the query was
        not sent.

        """
        if name.startswith(RESERVED):
            raise ValueError(f"names that begin with {RESERVED!r} are reserved")
        event = query_requested(
            next(self._call_ids),
            self._swim.members[self.name],
            name,
            payload,
            names=names,
            tags=tags,
            acks=acks,
            relays=relays,
            timeout=timeout,
        )
        async with self._open_query(event) as poll:
            yield poll

    @asynccontextmanager
    async def subscribe(self, *, records: bool = True) -> AsyncIterator[Subscription]:
        """Subscribe to membership changes, record changes, user events and queries.

        The subscription starts with the current members, conflicts and records, and the retained
        user events, even those sent before this agent joined. With ``records=False``,
        :class:`~rumor.RecordChanged` events are omitted.

        If the agent has missed user events since it started, or since its snapshot,
        :class:`~rumor.EventsLost` follows, unless a subscription that is now closed has already
        read about every loss.
        """
        self._check_open(allow_left=True)
        first: list[AgentEvent] = [
            *(event for peer in self._swim.members.values() for event in initial_events(peer)),
            *self._publisher.conflicts.values(),
            *(Unreachable(self.members[self.name], cause) for cause in self._swim.faults),
            *self._swim.user_events,
        ]
        for owner, found in self.records().items() if records else ():
            first += [RecordChanged(owner, key, value) for key, value in found.items()]
        async with self._publisher.subscribe(first, records=records) as subscription:
            yield subscription

    @property
    def keys(self) -> ClusterKeys:
        """Cluster-wide key operations: list, install, use, remove and rotate.

        Raises :class:`~rumor.ConfigError` if the agent has no keyring.
        """
        if self._keys is None:
            raise ConfigError("this agent has no keyring, so the cluster has no keys; none changed")
        return self._keys

    def lost_probes(self) -> dict[Name, tuple[int, int]]:
        """Return ``{name: (lost, sent)}`` for live members that missed a recent direct probe."""
        return self._swim.lost_probes()

    def statistics(self) -> AgentStatistics:
        """Return member counts, and protocol and traffic counters."""
        return AgentStatistics(swim=self._swim.statistics(), **asdict(self._datagrams.traffic))
