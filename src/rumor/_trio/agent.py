"""The agent: the methods with which users read and change one member of a cluster."""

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
    EventTooLarge,
    NotFailed,
    Overloaded,
    ProtocolError,
    QueryInvalid,
    RecordsTooLarge,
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
    """A running member; made by :func:`~rumor.open_agent`."""

    @property
    def address(self) -> Address:
        """The address at which others reach this member."""
        return self._me.address

    @property
    def members(self) -> Mapping[Name, Member]:
        """All members that are known now: this one, and the failed and departed, too."""
        changes, members = self._members
        if changes != self._swim.changes:
            peers, changed = self._swim.members, self._swim.changed_since(changes)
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
        """Return the round trip time to a member, in seconds: the median of the last few pings.

        ``None`` before it has answered one. The distance between two other members follows from
        their coordinates (:meth:`coordinate_of`), which become exact within some minutes.
        """
        return self._swim.distance(name)

    @property
    def coordinate(self) -> Coordinate:
        """The network coordinate of this member."""
        return self._swim.coordinate

    def coordinate_of(self, name: Name) -> Coordinate | None:
        """Return the network coordinate of a member; ``None`` before it has sent one."""
        return self._swim.coordinate_of(name)

    async def join(self, seeds: Sequence[Seed]) -> int:
        """Join the cluster through these seeds; return how many of them answered.

        Returns soon after the first answer: others are contacted in the background. The agent keeps
        the seeds, and tries them again when it loses contact with the members there. If they lead
        only to the agent itself, it returns 0.

        Raises :class:`~rumor.JoinFailed` if none answered,
        :class:`~rumor.ConfigError` for something that is not a seed, and
        :class:`~rumor.AgentClosed` after :meth:`leave`.
        """
        self._check_open()
        seeds = address_list(seeds)
        checksums = self._seeds.add([check_seed(seed) for seed in seeds])
        number = next(self._numbers)
        call = self._begin(JoinRequested(number, checksums), number)
        for checksum in checksums:
            self._nursery.start_soon(self._resolve, number, checksum)
        answered = await self._wait(call, number)
        if seeds and answered == 0:
            self._seeds.explain(self._me, checksums, self._streams)
        return answered

    async def rejoin(self, members: Mapping[Name, Address]) -> None:
        """Contact members that were known before a restart, until one of them answers."""
        number = next(self._numbers)
        call = self._begin(JoinRequested(number, (0,)), number)
        contacts = tuple((address, name) for name, address in members.items())
        self._step(SeedResolved(number, 0, contacts))
        await self._wait(call, number)

    def set_cluster_id(self, cluster_id: str) -> None:
        """Ignore all members that have set another ID, even if all names and addresses fit.

        This is for a cluster that gets a unique ID after its start. Members without an ID still
        talk to all others, so that they can join and learn it.
        """
        self._datagrams.wire.set_cluster_id(cluster_id)

    def screen_calls(self, takes_call: Callable[[], bool]) -> None:
        """Until this member has a cluster ID, ask `takes_call` whenever one with an ID calls it.

        The caller may mean a former member of its own cluster, which had this name and address.
        Joins through seeds are not calls: they name no member, and always pass. The function runs
        in the trio thread, and must not wait.
        """
        self._datagrams.wire.takes_call = takes_call

    async def leave(self) -> None:
        """Leave the cluster, and wait until some members know it, or for ``leave_timeout``.

        The others report that this member has left, not that it failed. Until its context ends, the
        agent still answers, but takes no part in the cluster.
        """
        self._check_open(left_is_fine=True)
        number = next(self._numbers)
        await self._wait(self._begin(LeaveRequested(number), number), number)
        if self._snapshot is not None:
            await self._snapshot.write()

    @property
    def conflicts(self) -> dict[Name, Address]:
        """Names that two members use, each with the address of the second one."""
        return {name: event.rival for name, event in self._publisher.conflicts.items()}

    async def dismiss(self, name: Name) -> None:
        """Declare that a failed member has left and will not return (Serf's force-leave).

        If it is alive, it refutes this and is a member again. A member that has left already stays
        as it is. Raises :class:`~rumor.NotFailed` for any other.
        """
        self._check_open()
        number = next(self._numbers)
        call = self._begin(ForceLeaveRequested(number, name), number)
        if await self._wait(call, number) == 0:
            raise NotFailed(f"{self.name} does not know a failed member {name!r}")

    async def set_meta(self, meta: Mapping[str, str]) -> None:
        """Replace the metadata of this member.

        Raises :class:`~rumor.MetaTooLarge` if it takes more than 512 bytes when encoded.
        """
        self._check_open()
        self._step(MetaChanged(encode_meta(meta)))
        await trio.lowlevel.checkpoint()

    async def publish(self, key: str, value: bytes | None) -> None:
        """Set a record of this member, or delete it if `value` is ``None``.

        It returns at once, and gossip spreads the change. All members drop the record when this
        one fails, leaves or restarts.

        Raises :class:`~rumor.RecordsTooLarge` unless the key takes 1 to 512 bytes, and all
        keys and values of this member, with 16 bytes for each, fit into ``records_bytes_max``.
        """
        self._check_open()
        if value is not None and type(value) is not bytes:
            raise TypeError(f"the value must be bytes or None, not {value!r:.50}")
        try:
            check_record_key(key)
        except ProtocolError as error:
            raise RecordsTooLarge(str(error)) from error
        mine = self._swim.records.get(self.name)
        size = record_size(key, value) if mine is None else mine.size_with(key, value)
        if size > (limit := self._config.records_bytes_max):
            raise RecordsTooLarge(
                f"the records of {self.name} would take {size} bytes, and the limit is {limit}: "
                f"shorten or delete some"
            )
        self._step(PublishRequested(key, value))
        await trio.lowlevel.checkpoint()

    def records(
        self, prefix: str = "", *, owner: Name | None = None
    ) -> dict[Name, dict[str, bytes]]:
        """Return the records of all living members, or of `owner`, as ``{owner: {key: value}}``.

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

        Each subscription gets it once, also at this member, or else :class:`~rumor.EventsLost`. An
        agent that has not found its cluster yet spreads the event when it has.

        Raises :class:`~rumor.EventTooLarge` if the name takes more than 64 bytes or the
        payload more than 512, and :class:`~rumor.Overloaded` while too many events wait.
        """
        self._check_open()
        number = next(self._numbers)
        try:
            event = BroadcastRequested(number, check_event_name(name), check_payload(payload))
        except ProtocolError as error:
            raise EventTooLarge(str(error)) from error
        if await self._wait(self._begin(event, number), number) == 0:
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
        timeout: float | None = None,  # noqa: ASYNC109  # it is sent to the other members
    ) -> AsyncIterator[Poll]:
        """Send a query to all members, including this one, and collect the answers.

        Args:
            name: the question, at most 64 bytes.
            payload: its parameters, at most 512 bytes.
            names: only these members answer; by default all.
            tags: only members answer that have all of these pairs in their metadata.
            acks: each receiver acknowledges the query, see :attr:`Poll.acknowledged`.
            relays: this many other members relay each answer, at most 8; for lossy networks.
            timeout: seconds until the poll ends; by default as long as this cluster needs.

        Raises :class:`~rumor.QueryInvalid` if a limit is exceeded, and
        :class:`~rumor.Overloaded` while too many queries are open or too many events wait.
        Then the query was not sent.
        """
        if name.startswith(RESERVED):
            raise QueryInvalid(f"names that begin with {RESERVED!r} are reserved")
        event = query_requested(
            next(self._numbers),
            self._swim.members[self.name],
            name,
            payload,
            names=names,
            tags=tags,
            acks=acks,
            relays=relays,
            timeout=timeout,
        )
        async with self._poll(event) as poll:
            yield poll

    @asynccontextmanager
    async def subscribe(self, *, records: bool = True) -> AsyncIterator[Subscription]:
        """Subscribe to changes of the membership and of records, to user events and to queries.

        The subscription begins with the present members, conflicts, records and the user events
        that are remembered, also those from before this agent joined. If the agent has missed user
        events since its start or its snapshot, :class:`~rumor.EventsLost` follows, unless a
        subscription that has ended has read of all losses. With ``records=False`` it has no
        :class:`~rumor.RecordChanged` events.
        """
        self._check_open(left_is_fine=True)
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
        """The keys of the whole cluster: list, install, use, remove, rotate.

        Raises :class:`~rumor.ConfigError` if the agent has no keyring.
        """
        if self._keys is None:
            raise ConfigError("this agent has no keyring, so the cluster has no keys; none changed")
        return self._keys

    def lost_probes(self) -> dict[Name, tuple[int, int]]:
        """Return (lost, sent) of the recent direct probes, for living members with a lost one."""
        return self._swim.lost_probes()

    def statistics(self) -> AgentStatistics:
        """Return numbers of members, work and traffic."""
        return AgentStatistics(swim=self._swim.statistics(), **asdict(self._datagrams.traffic))
