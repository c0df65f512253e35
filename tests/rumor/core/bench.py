"""Drives the core of one member by hand, without a network.

Clusters with a simulated network are in `tests.simulation.gossip`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from random import Random
from typing import TypeVar

from rumor._config import Config
from rumor._core.effects import (
    CollectAnswer,
    Completed,
    Deliver,
    Effect,
    EventsLost,
    Notification,
    RecordChanged,
    Reject,
    ResolveSeeds,
    Send,
    SendReply,
    SendRequest,
)
from rumor._core.events import Event, JoinRequested, Received, SeedResolved
from rumor._core.messages import (
    COORDINATE_DIMENSIONS,
    Ack,
    Address,
    Alive,
    Coordinate,
    Dead,
    Gossip,
    GossipItem,
    Health,
    Message,
    Name,
    Peer,
    Ping,
)
from rumor._core.swim import Swim
from rumor.wire._codec import Wire, encode

E = TypeVar("E")

OTHER_EFFECTS = (
    Send,
    SendRequest,
    SendReply,
    ResolveSeeds,
    Completed,
    Deliver,
    EventsLost,
    CollectAnswer,
    Reject,
    RecordChanged,
)
"""The effects that are not notifications."""

_WIRE = Wire("bench", "")

SOMEWHERE = Coordinate((0.0,) * COORDINATE_DIMENSIONS, error=1.5, adjustment=0.0, height=1e-5)
"""The network coordinate in all acks."""


def address_of(name: Name) -> Address:
    """Return an address for a name, always the same one."""
    number = int.from_bytes(name.encode(), "big") % (1 << 24)
    return f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 7946


def alive(name: Name, incarnation: int = 0, meta: bytes = b"") -> Alive:
    """Return the update with which a member joins."""
    return Alive(name, address_of(name), incarnation, meta)


def only(kind: type[E], effects: Iterable[Effect]) -> list[E]:
    """Return the effects of one kind."""
    return [effect for effect in effects if isinstance(effect, kind)]


def notifications(effects: Iterable[Effect]) -> list[Notification]:
    """Return the notifications."""
    return [effect for effect in effects if not isinstance(effect, OTHER_EFFECTS)]


def gossip_in(effects: Iterable[Effect]) -> list[tuple[Address, GossipItem]]:
    """Return the gossip items in all datagrams, each with the address to which it is sent."""
    return [
        (send.to, update)
        for send in only(Send, effects)
        for update in _WIRE.unpack(_WIRE.pack("", send.data, send.gossip))[1]
    ]


class Bench:
    """One member with the name ``me``, at time 0, that knows the members `others`."""

    def __init__(
        self,
        *others: Name,
        config: Config | None = None,
        seed: int = 1,
        meta: bytes = b"",
        name: Name = "me",
        has_cluster_name: bool = True,
    ) -> None:
        self.now = 0.0
        self.swim = Swim(
            Peer(name, address_of(name), meta=meta, run_id=seed - 1),
            config or Config(),
            now=0.0,
            random=Random(seed),
            encode=encode,
            has_cluster_name=has_cluster_name,
        )
        if others:
            self.receive_gossip(*map(alive, others))

    def step(self, *events: Event, now: float | None = None) -> list[Effect]:
        """Pass events to the core, at `now` or at the time of the last step."""
        self.now = self.now if now is None else now
        return self.swim.step(events, now=self.now)

    def receive_gossip(
        self,
        *updates: GossipItem,
        message: Message | None = None,
        source: Name = "somebody",
        now: float | None = None,
    ) -> list[Effect]:
        """Receive one datagram."""
        event = Received(address_of(source), message or Gossip(), updates)
        return self.step(event, now=now)

    def join(self, *seeds: Address | list[Address], tag: int = 1) -> list[Effect]:
        """Join through seeds; each resolves to one address or to several."""
        effects = self.step(JoinRequested(tag, tuple(range(len(seeds)))))
        for number, seed in enumerate(seeds):
            addresses = seed if isinstance(seed, list) else [seed]
            effects += self.resolve(*addresses, seed=number, tag=tag)
        return effects

    def resolve(self, *addresses: Address, seed: int = 0, tag: int | None = None) -> list[Effect]:
        """Let a seed resolve to these addresses, for a join or to reconnect."""
        contacts = tuple((address, None) for address in addresses)
        return self.step(SeedResolved(tag, seed, contacts))

    def fail(self, name: Name) -> list[Effect]:
        """Let others report that a member has failed, and let its time to refute pass."""
        effects = self.receive_gossip(Dead(name, self.peer(name).incarnation, "somebody"))
        while self.peer(name).health is not Health.DEAD:
            effects += self.run(self.swim.deadline, dead=(name,))
        return effects

    def run(self, until: float, *, dead: Container[Name] | None = None) -> list[Effect]:
        """Let time pass until `until`, with a step at each deadline.

        All members except `dead` answer pings; if `dead` is ``None``, no member answers.
        """
        effects: list[Effect] = []
        while self.swim.deadline <= until:
            orders = self.step(now=max(self.now, self.swim.deadline))
            effects += orders
            if dead is None:
                continue
            for send in only(Send, orders):
                if isinstance(ping := send.message, Ping) and ping.target not in dead:
                    effects += self.receive_gossip(
                        message=Ack(ping.sequence, ping.target, SOMEWHERE)
                    )
        self.now = until
        return effects

    def peer(self, name: Name) -> Peer:
        """Return the record of a member."""
        return self.swim.members[name]
