"""The agent: one member of a cluster, running under trio.

The agent passes events to the core and carries out its effects; the rules are in :mod:`rumor.core`.
The agent has one rule of its own: it takes all datagrams that have arrived before a timer fires. So
a process that was stopped handles the answers that waited for it first.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import count
from types import MappingProxyType

import trio

from rumor.config import Config
from rumor.core.effects import (
    CollectAnswer,
    Completed,
    Deliver,
    Effect,
    Reject,
    ResolveSeeds,
    Send,
    SendReply,
    SendRequest,
)
from rumor.core.events import (
    BroadcastRequested,
    Event,
    ForceLeaveRequested,
    JoinRequested,
    LeaveRequested,
    MetaChanged,
    QueryAnswered,
    QueryCancelled,
    QueryRequested,
    ReplyReceived,
    RequestFailed,
    RequestReceived,
    SeedResolved,
)
from rumor.core.members import LIVE
from rumor.core.messages import Address, Coordinate, Health, Name, Query, Reply, Request, UserEvent
from rumor.core.swim import Swim
from rumor.errors import (
    AgentClosed,
    ConfigError,
    EventTooLarge,
    NotFailed,
    Overloaded,
    ProtocolError,
    QueryInvalid,
)
from rumor.keyring import Keyring
from rumor.seeds import Seed, check_seed
from rumor.trio.alarm import Alarm
from rumor.trio.datagrams import DatagramTransport
from rumor.trio.keys import KEYS_QUERY, KEYS_RELAYS, RESERVED, ClusterKeys
from rumor.trio.pending_call import PendingCall
from rumor.trio.polls import Poll, Question, query_requested
from rumor.trio.seed_list import SeedList
from rumor.trio.snapshot_writer import SnapshotWriter
from rumor.trio.statistics import AgentStatistics
from rumor.trio.stream_transport import StreamTransport
from rumor.trio.subscription import Publisher, Subscription
from rumor.trio.view import AgentEvent, Member, initial_events, member_of
from rumor.wire.codec import encode_meta
from rumor.wire.fields import check_event_name, check_payload

CONFLICT_INTERVALS = 3
"""A conflict is over if it was not reported again for so many intervals."""


class Agent:
    """A running member; made by :func:`~rumor.open_agent`."""

    def __init__(
        self,
        swim: Swim,
        datagrams: DatagramTransport,
        config: Config,
        nursery: trio.Nursery,
        *,
        keyring: Keyring | None = None,
        snapshot: SnapshotWriter | None = None,
    ) -> None:
        (self._me,) = swim.members.values()
        self._swim = swim
        self._datagrams = datagrams
        self._port = datagrams.port
        self._streams = StreamTransport(datagrams, config, self._answer)
        self._seeds = SeedList(config.seeds_max)
        self._snapshot = snapshot
        self._config = config
        self._nursery = nursery
        self._alarm = Alarm(swim.deadline)
        self._clock = trio.lowlevel.current_clock()
        self._deferred: list[Event] = []
        self._numbers = count(1)
        self._calls: dict[int, PendingCall] = {}
        self._publisher = Publisher(
            self._me.name,
            config.subscriber_events_max,
            CONFLICT_INTERVALS * config.conflict_interval,
        )
        self._polls: dict[int, Poll] = {}
        self._keys = None if keyring is None else ClusterKeys(keyring, self._ask_keys, self.living)
        self._replies: dict[int, Reply] = {}
        self._members: tuple[int, Mapping[Name, Member]] = (-1, {})
        self._closed = False

    @property
    def name(self) -> Name:
        """The name of this member."""
        return self._me.name

    @property
    def address(self) -> Address:
        """The address at which others reach this member."""
        return self._me.address

    @property
    def members(self) -> Mapping[Name, Member]:
        """All members that are known now: this one, and the failed and departed, too."""
        changes, members = self._members
        if changes != self._swim.changes:
            peers = self._swim.members.items()
            members = MappingProxyType({name: member_of(peer) for name, peer in peers})
            self._members = self._swim.changes, members
        return members

    def living(self) -> list[Name]:
        """Return the names of the alive and suspected members, this one included."""
        return [peer.name for peer in self._swim.members.values() if peer.health in LIVE]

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

        Raises :class:`~rumor.errors.JoinFailed` if none answered,
        :class:`~rumor.errors.ConfigError` for something that is not a seed, and
        :class:`~rumor.errors.AgentClosed` after :meth:`leave`.
        """
        self._check_open()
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
        as it is. Raises :class:`~rumor.errors.NotFailed` for any other.
        """
        self._check_open()
        number = next(self._numbers)
        call = self._begin(ForceLeaveRequested(number, name), number)
        if await self._wait(call, number) == 0:
            raise NotFailed(f"{self.name} does not know a failed member {name!r}; nothing changed")

    async def set_meta(self, meta: Mapping[str, str]) -> None:
        """Replace the metadata of this member.

        Raises :class:`~rumor.errors.MetaTooLarge` if they take more than 512 bytes when encoded.
        """
        self._check_open()
        self._step(MetaChanged(encode_meta(meta)))
        await trio.lowlevel.checkpoint()

    async def broadcast(self, name: str, payload: bytes = b"") -> None:
        """Send a user event to all members. Each subscription gets it once, also at this member.

        Raises :class:`~rumor.errors.EventTooLarge` if the name takes more than 64 bytes or the
        payload more than 512, and :class:`~rumor.errors.Overloaded` while too many events wait.
        """
        self._check_open()
        number = next(self._numbers)
        try:
            event = BroadcastRequested(number, check_event_name(name), check_payload(payload))
        except ProtocolError as error:
            raise EventTooLarge(f"{error}; the event was not sent") from error
        if await self._wait(self._begin(event, number), number) == 0:
            raise Overloaded("too many events wait to be sent; this one was dropped, try again")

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
            relays: so many other members relay each answer, at most 8; for lossy networks.
            timeout: seconds until the poll ends; by default as long as this cluster needs.

        Raises :class:`~rumor.errors.QueryInvalid` if a limit is exceeded, and
        :class:`~rumor.errors.Overloaded` while too many queries are open or too many events wait.
        Then the query was not sent.
        """
        if name.startswith(RESERVED):
            raise QueryInvalid(
                f"names that begin with {RESERVED!r} are reserved; no query was sent"
            )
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
    async def _poll(self, event: QueryRequested) -> AsyncIterator[Poll]:
        self._check_open()
        number = event.tag
        poll = self._polls[number] = Poll()
        try:
            self._step(event)
            if poll.is_rejected:
                raise Overloaded("too many queries or events are under way; this one was not sent")
            yield poll
        finally:
            if not self._closed:
                self._step(QueryCancelled(number))
            del self._polls[number]

    @asynccontextmanager
    async def subscribe(self) -> AsyncIterator[Subscription]:
        """Subscribe to changes of the membership, user events and queries.

        The subscription begins with the present members, conflicts and the user events that are
        remembered, also those from before this agent joined.
        """
        self._check_open(left_is_fine=True)
        first: list[AgentEvent] = [
            *(event for peer in self._swim.members.values() for event in initial_events(peer)),
            *self._publisher.conflicts.values(),
            *self._swim.user_events,
        ]
        async with self._publisher.subscribe(first) as subscription:
            yield subscription

    @property
    def keys(self) -> ClusterKeys:
        """The keys of the whole cluster: list, install, use, remove, rotate.

        Raises :class:`~rumor.errors.ConfigError` if the agent has no keyring.
        """
        if self._keys is None:
            raise ConfigError("this agent has no keyring, so the cluster has no keys; none changed")
        return self._keys

    def lost_probes(self) -> dict[Name, tuple[int, int]]:
        """Return (lost, sent) of the recent direct probes, for living members with a lost one."""
        return self._swim.lost_probes()

    def statistics(self) -> AgentStatistics:
        """Return numbers of members, work and traffic."""
        return self._datagrams.traffic.statistics(self._swim.statistics())

    # --- the loop ------------------------------------------------------------------------------

    async def run(self) -> None:
        """Handle datagrams and timers until cancelled."""
        if self._snapshot is not None:
            self._nursery.start_soon(self._snapshot.run)
        self._nursery.start_soon(trio.serve_listeners, self._streams.serve, [self._port.listener])
        self._nursery.start_soon(self._alarm.run, self._step)
        while True:
            await self._port.wait_readable()
            self._step()

    def close(self) -> None:
        """End all subscriptions, calls and polls."""
        self._closed = True
        for call in self._calls.values():
            call.complete(None)
        self._publisher.close()
        for poll in self._polls.values():
            poll.close()

    def _step(self, *events: Event) -> None:
        """Pass the datagrams that have arrived and these events to the core."""
        now = self._clock.current_time()
        is_urgent = bool(events) or now >= self._alarm.deadline
        received = self._datagrams.receive(self._config.inbox_max, drain=is_urgent)
        for effect in self._swim.step((*received, *events), now=now):
            self._perform(effect)
        if self._deferred:
            deferred, self._deferred = self._deferred, []
            self._step(*deferred)
        self._alarm.set(self._swim.deadline)

    def _begin(self, event: Event, number: int) -> PendingCall:
        call = self._calls[number] = PendingCall()
        self._step(event)
        return call

    async def _wait(self, call: PendingCall, number: int) -> int:
        try:
            return await call.wait()
        finally:
            del self._calls[number]

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Send():
                self._datagrams.send(effect)
            case SendRequest():
                self._nursery.start_soon(self._request, effect)
            case SendReply(number, reply):
                self._replies[number] = reply
            case ResolveSeeds():
                for checksum in self._seeds.idle():
                    self._nursery.start_soon(self._resolve, None, checksum)
            case Deliver(event):
                self._deliver(event)
            case CollectAnswer(tag, source, payload):
                self._polls[tag].put_nowait(source, payload)
            case Reject(tag):
                self._polls[tag].reject()
            case Completed(tag, answered):
                if (call := self._calls.get(tag)) is not None:
                    call.complete(answered)
                elif (poll := self._polls.get(tag)) is not None:
                    poll.close()
            case _:
                if self._snapshot is not None:
                    self._snapshot.note(effect.member.name)
                self._publisher.notify(effect)

    def _deliver(self, event: UserEvent | Query) -> None:
        """Answer queries to the agent itself; pass everything else to the user."""
        if isinstance(event, UserEvent):
            self._publisher.publish(event)
        elif not event.name.startswith(RESERVED):
            self._publisher.publish(Question(event, self._reply))
        elif self._keys is not None and event.name == KEYS_QUERY:
            self._deferred.append(QueryAnswered(event, self._keys.obey(event)))

    def _ask_keys(self, payload: bytes, names: Sequence[Name]) -> AbstractAsyncContextManager[Poll]:
        number, me = next(self._numbers), self._swim.members[self.name]
        event = query_requested(number, me, KEYS_QUERY, payload, names=names, relays=KEYS_RELAYS)
        return self._poll(event)

    def _reply(self, query: Query, payload: bytes) -> None:
        self._check_open(left_is_fine=True)
        self._step(QueryAnswered(query, payload))

    # --- the network ---------------------------------------------------------------------------

    async def _resolve(self, tag: int | None, checksum: int) -> None:
        self._step(await self._seeds.resolve(tag, checksum))

    async def _request(self, request: SendRequest) -> None:
        reply, ticket = await self._streams.send(request), request.ticket
        self._step(RequestFailed(ticket) if reply is None else ReplyReceived(ticket, reply))

    def _answer(self, request: Request) -> Reply:
        number = next(self._numbers)
        self._step(RequestReceived(number, request))
        return self._replies.pop(number)

    def _check_open(self, *, left_is_fine: bool = False) -> None:
        if self._closed:
            raise AgentClosed(f"{self.name} is closed; nothing was done, open a new agent")
        if not left_is_fine and self._swim.members[self.name].health is Health.LEFT:
            raise AgentClosed(f"{self.name} has left; nothing was done, open a new agent")
