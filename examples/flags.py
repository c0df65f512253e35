"""A registry of your own: feature flags, from `quorum`, `rumor`, and parts of `catalog`.

    python examples/flags.py                                     a demo on this machine
    python examples/flags.py ann 10.0.0.1:7000 /var/lib/flags                     the first server
    python examples/flags.py bob 10.0.0.2:7000 /var/lib/flags 10.0.0.1:7000       any other one

Servers find each other by gossip, and agree on flags by Raft. An application finds them by gossip,
too, and keeps a copy that follows every change: reading the copy needs no network, and works even
if all servers are down. docs/extending.md goes through it.

Prints:
    ann bob cem vote
    the application switched a flag: dark-mode is True
    it sees a change: dark-mode is False
    its server is gone, another answers: dark-mode is True
    all servers are gone: dark-mode is True
"""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import trio
from attrs import define, evolve, field

import rumor
from catalog.parts import (
    GOSSIP,
    RAFT,
    Address,
    AutopilotConfig,
    GossipStatus,
    HealthTracker,
    ProtocolListener,
    ServerState,
    ServerStats,
    decide,
    format_address,
    open_listener,
    parse_address,
)
from quorum import (
    JournalStorage,
    Members,
    QuorumError,
    Replica,
    Server,
    Statistics,
    TcpLinks,
    command,
    open_replica,
)
from rumor import Health

FLAGS = b"FLG1"
"""The first bytes of an application's connection. One line of JSON follows for each change."""
ROLE = {"role": "flags"}
"""The gossip metadata that marks a member as a server."""
GONE = (OSError, trio.BrokenResourceError)
LINE_BYTES_MAX = 1 << 20
SIZE = 3
"""Lost servers are removed only if this many remain."""
RULES = AutopilotConfig(interval=0.2, stable_seconds=0.5)
"""Autopilot rules that promote new servers quickly, for the demo. Use the defaults in
production."""
STANDINGS = {
    Health.ALIVE: GossipStatus.ALIVE,
    Health.SUSPECT: GossipStatus.ALIVE,
    Health.DEAD: GossipStatus.LOST,
    Health.LEFT: GossipStatus.LEFT,
}

log = logging.getLogger("flags")


@define
class Flags:
    """The replicated state."""

    values: dict[str, bool] = field(factory=dict)

    @command
    def switch(self, name: str, to: bool) -> None:  # noqa: FBT001 - a command has plain arguments
        """Switch a flag on or off."""
        self.values[name] = to


# A server.


@asynccontextmanager
async def open_flags(
    name: str, bind: Address, directory: Path, seed: Address | None
) -> AsyncIterator[Replica[Flags]]:
    """Run a server: one port for gossip, Raft and applications. The first one has no seed."""
    async with open_listener(bind, (GOSSIP, RAFT, FLAGS)) as port, trio.open_nursery() as nursery:
        nursery.start_soon(port.run)
        address = port.address
        me = Members((name,), addresses=[(name, format_address(address))])
        members = me if seed is None else None
        storage = JournalStorage(directory, node=name, cluster="flags", members=members)
        links = TcpLinks(name, "flags", listener=port.protocol(RAFT))
        seeds = [] if seed is None else [seed]
        async with (
            open_replica(name, Flags(), storage=storage, links=links) as replica,
            rumor.open_agent(
                name, bind=address, listener=port.protocol(GOSSIP), meta=ROLE, seeds=seeds
            ) as gossip,
        ):
            nursery.start_soon(steer, replica.server, gossip)
            nursery.start_soon(serve, replica, port.protocol(FLAGS))
            yield replica
            nursery.cancel_scope.cancel()


async def serve(replica: Replica[Flags], listener: ProtocolListener) -> None:
    """Send each application all flags, now and after each change, and apply its updates."""

    async def follow(stream: trio.SocketStream) -> None:
        with suppress(*GONE):
            async for values in replica.watch(lambda flags: flags.values):
                await stream.send_all(json.dumps(values).encode() + b"\n")

    async def converse(stream: trio.SocketStream) -> None:
        async with stream, trio.open_nursery() as nursery:
            nursery.start_soon(follow, stream)
            # Disconnect clients that send invalid data.
            with suppress(*GONE, TypeError, ValueError):
                async with aclosing(lines(stream)) as wishes:
                    async for name, to in wishes:
                        await replica.do(Flags.switch, name, to)
            nursery.cancel_scope.cancel()

    await trio.serve_listeners(converse, [listener])


async def lines(stream: trio.SocketStream) -> AsyncGenerator[Any, None]:
    """Read lines of JSON, until there are no more."""
    rest = b""
    async for chunk in stream:
        *whole, rest = (rest + chunk).removeprefix(FLAGS).split(b"\n")
        for line in whole:
            yield json.loads(line)
        if len(rest) > LINE_BYTES_MAX:
            raise ValueError("the line is invalid")


async def steer(server: Server, gossip: rumor.Agent) -> None:
    """While this server leads, add the servers that gossip finds and remove lost ones."""
    record = HealthTracker()
    while True:
        await trio.sleep(RULES.interval)
        if not server.is_leader:
            record = HealthTracker()
            continue
        known, now, statistics = servers(gossip), trio.current_time(), server.statistics()
        vitals = measure(statistics, known, now)
        record.note(vitals, RULES, now=now)
        seen = {
            name: ServerState(vital.status, record.healthy(name), record.stable(name, now=now))
            for name, vital in vitals.items()
        }
        decision = decide(statistics.members, seen, RULES, leader=server.id, size=SIZE)
        if decision is not None:
            members, why = decision
            addresses = [(name, format_address(one.address)) for name, one in known.items()]
            try:
                await server.change_members(evolve(members, addresses=addresses))
            except QuorumError as error:
                log.info("%s, but not yet: %s", why, error)


def measure(
    statistics: Statistics, known: Mapping[str, rumor.Member], now: float
) -> dict[str, ServerStats]:
    """Measure each server as its leader sees it."""
    match, contacts = dict(statistics.match), dict(statistics.contacts)
    match[statistics.id], contacts[statistics.id] = statistics.last_index, now
    vitals = {}
    for name in {*known, *statistics.members.everyone}:
        standing = STANDINGS[known[name].health] if name in known else GossipStatus.UNKNOWN
        if name in match:
            behind = statistics.last_index - match[name]
            vitals[name] = ServerStats(standing, now - contacts[name], behind)
        else:
            vitals[name] = ServerStats(standing)
    return vitals


def servers(gossip: rumor.Agent) -> dict[str, rumor.Member]:
    """Find the servers among all members."""
    return {name: one for name, one in gossip.members.items() if one.meta.get("role") == "flags"}


# An application.


@define
class Copy:
    """The flags as this application knows them."""

    values: dict[str, bool] = field(factory=dict)
    changed: trio.Event = field(factory=trio.Event)
    """An event that is set, and then replaced, at each change."""
    server: str = ""
    """The server that this copy follows."""
    _stream: trio.SocketStream | None = None

    def is_on(self, name: str) -> bool:
        """Return a flag from the local copy, even if no server is reachable."""
        return self.values.get(name, False)

    async def switch(self, name: str, *, to: bool) -> None:
        """Set a flag in the cluster, and wait until this copy shows the change."""
        while self.values.get(name) is not to:
            if self._stream is not None:
                with suppress(*GONE):
                    await self._stream.send_all(json.dumps([name, to]).encode() + b"\n")
            with trio.move_on_after(1.0):
                await self.changed.wait()

    async def run(self, gossip: rumor.Agent) -> None:
        """Follow a live server, and switch to another one when it fails."""
        while True:
            alive = [one for one in servers(gossip).values() if one.health is Health.ALIVE]
            for member in Random().sample(alive, len(alive)):
                with suppress(*GONE):
                    await self._follow(member)
            await trio.sleep(0.1)

    async def _follow(self, member: rumor.Member) -> None:
        async with await trio.open_tcp_stream(*member.address) as stream:
            await stream.send_all(FLAGS)
            self._stream, self.server = stream, member.name
            async with aclosing(lines(stream)) as news:
                async for self.values in news:
                    self.changed.set()
                    self.changed = trio.Event()


# The demo.


async def tell() -> None:
    """Run three servers and an application in this process, then stop the servers."""
    scopes: dict[str, trio.CancelScope] = {}
    replicas: dict[str, Replica[Flags]] = {}

    async def live(
        home: str, name: str, seed: Address | None, *, task_status: trio.TaskStatus[None]
    ) -> None:
        with trio.CancelScope() as scopes[name]:
            async with open_flags(name, ("127.0.0.1", 0), Path(home, name), seed) as replicas[name]:
                task_status.started()
                await trio.sleep_forever()
        del replicas[name]

    with TemporaryDirectory() as home:
        async with trio.open_nursery() as nursery:
            await nursery.start(live, home, "ann", None)
            ann = replicas["ann"].server
            seed = parse_address(dict(ann.statistics().members.addresses)["ann"])
            for name in ("bob", "cem"):
                await nursery.start(live, home, name, seed)
            while len(ann.statistics().members.voters) < SIZE:  # noqa: ASYNC110
                await trio.sleep(0.05)
            print(*ann.statistics().members.voters, "vote")

            async with rumor.open_agent("shop", seeds=[seed]) as gossip:
                copy = Copy()
                nursery.start_soon(copy.run, gossip)
                await copy.switch("dark-mode", to=True)
                print("the application switched a flag: dark-mode is", copy.is_on("dark-mode"))
                await replicas["bob"].do(Flags.switch, "dark-mode", to=False)
                while copy.is_on("dark-mode"):
                    await copy.changed.wait()
                print("it sees a change: dark-mode is", copy.is_on("dark-mode"))
                scopes[copy.server].cancel()
                await copy.switch("dark-mode", to=True)
                print("its server is gone, another answers: dark-mode is", copy.is_on("dark-mode"))
                for scope in scopes.values():
                    scope.cancel()
                while replicas:  # noqa: ASYNC110
                    await trio.sleep(0.05)
                print("all servers are gone: dark-mode is", copy.is_on("dark-mode"))
            nursery.cancel_scope.cancel()


async def run(name: str, bind: str, directory: str, seed: str = "") -> None:
    """Run one server until it is interrupted."""
    there = parse_address(seed) if seed else None
    async with open_flags(name, parse_address(bind), Path(directory), there):
        await trio.sleep_forever()


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR if len(sys.argv) == 1 else logging.INFO)
    trio.run(partial(run, *sys.argv[1:]) if len(sys.argv) > 1 else tell)
