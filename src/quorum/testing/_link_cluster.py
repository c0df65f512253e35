"""Real servers on the link that `quorum.testing._link_checks` tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TypeAlias

import trio
from attrs import define, field

from quorum._config import Config
from quorum._core.messages import Entry, Members, NodeId
from quorum._machine.state_machine import CommandMachine
from quorum._trio.server import Server, open_server
from quorum.errors import QuorumError
from quorum.net._link import Link
from quorum.storage._memory_storage import MemoryStorage

LinkFactory: TypeAlias = Callable[[NodeId], Link]
"""A function that makes the link of the named server."""

PATIENCE_TIMEOUTS = 60
"""Election timeouts after which an expected event counts as missing."""

NAMES = ("ann", "bob", "cem")


@contextmanager
def expecting(what: str, config: Config) -> Iterator[None]:
    """Raise `AssertionError` if the block does not end in time."""
    seconds = PATIENCE_TIMEOUTS * config.election_timeout
    with trio.move_on_after(seconds) as patience:
        yield
    if patience.cancelled_caught:
        raise AssertionError(f"waited {seconds:g} s in vain for {what}")


def introduce(links: Mapping[NodeId, Link]) -> None:
    """Exchange the addresses of links that have one."""
    for name, link in links.items():
        address = getattr(link, "address", None)
        for other in links.values():
            if address is not None and other is not link:
                other.learn(name, address)


class Lines(CommandMachine):
    """The set of all commands, so that a repeated one does no harm."""

    def __init__(self) -> None:
        self.lines: set[bytes] = set()

    def command(self, entry: Entry) -> None:
        """See `CommandMachine.command`."""
        self.lines.add(entry.payload)

    def snapshot(self) -> bytes:
        """See `StateMachine.snapshot`."""
        return b"\n".join(sorted(self.lines))

    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""
        self.lines = set(snapshot.splitlines())


@define
class Running:
    """A server with its parts."""

    server: Server
    machine: Lines
    link: Link
    stop: trio.Event = field(factory=trio.Event)
    stopped: trio.Event = field(factory=trio.Event)


@define
class LinkCluster:
    """Three servers with storages in memory, which get a new link at each start."""

    make: LinkFactory
    config: Config
    nursery: trio.Nursery
    storages: dict[NodeId, MemoryStorage] = field(factory=dict)
    running: dict[NodeId, Running] = field(factory=dict)
    written: set[bytes] = field(factory=set)

    async def start(self, name: NodeId) -> None:
        """Start a server, with an empty storage if it has none."""
        self.running[name] = await self.nursery.start(self._run, name)
        introduce({name: each.link for name, each in self.running.items()})

    async def _run(self, name: NodeId, *, task_status: trio.TaskStatus[Running]) -> None:
        storage = self.storages.setdefault(name, MemoryStorage(members=Members(NAMES)))
        machine, link, config = Lines(), self.make(name), self.config
        async with open_server(name, machine, storage=storage, links=link, config=config) as server:
            running = Running(server, machine, link)
            task_status.started(running)
            await running.stop.wait()
        running.stopped.set()

    async def stop(self, name: NodeId) -> None:
        """Stop a server, which hands nothing over."""
        running = self.running.pop(name)
        running.stop.set()
        await running.stopped.wait()

    async def write(self, size: int = 1) -> NodeId:
        """Commit a new command of this size, and return the leader."""
        command = (b"%d" % len(self.written)).ljust(size)
        self.written.add(command)
        with expecting(f"a leader that commits a command of {len(command)} bytes", self.config):
            while True:
                for name, running in self.running.items():
                    if running.server.is_leader:
                        with suppress(QuorumError):
                            await running.server.propose(command)
                            return name
                await trio.sleep(self.config.heartbeat)

    async def converge(self, what: str) -> None:
        """Wait until each server has all commands, and each knows that all three can vote."""
        with expecting(what, self.config):
            while not all(map(self._is_complete, self.running.values())):  # noqa: ASYNC110 - no event
                await trio.sleep(self.config.heartbeat)

    def _is_complete(self, running: Running) -> bool:
        now = running.server.statistics()
        all_vote = now.vote_counts and len(now.members.server_ids) == len(NAMES)
        return all_vote and running.machine.lines == self.written
