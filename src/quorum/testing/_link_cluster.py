"""Real servers on the link that `quorum.testing._link_checks` tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TypeAlias

import trio

from quorum._config import Config
from quorum._core.messages import Entries, Members, NodeId
from quorum._machine.state_machine import StateMachine
from quorum.errors import QuorumError
from quorum.net._link import Link
from quorum.testing._cluster import Cluster

LinkFactory: TypeAlias = Callable[[NodeId], Link]
"""A function that creates the link for the named server."""

WAIT_TIMEOUTS = 60
"""Election timeouts after which an expected event counts as missing."""

NAMES = ("ann", "bob", "cem")


@contextmanager
def expecting(expectation: str, config: Config) -> Iterator[None]:
    """Raise `AssertionError` if the block does not end in time."""
    seconds = WAIT_TIMEOUTS * config.election_timeout
    with trio.move_on_after(seconds) as timeout_scope:
        yield
    if timeout_scope.cancelled_caught:
        raise AssertionError(f"waited {seconds:g} s in vain for {expectation}")


def exchange_addresses(links: Mapping[NodeId, Link]) -> None:
    """Exchange the addresses of links that have one."""
    for name, link in links.items():
        address = getattr(link, "address", None)
        for other in links.values():
            if address is not None and other is not link:
                other.learn(name, address)


class CommandSet(StateMachine):
    """The set of all commands, so that a repeated one does no harm."""

    def __init__(self) -> None:
        self.lines: set[bytes] = set()

    def apply(self, entries: Entries) -> list[None]:
        """See `StateMachine.apply`."""
        self.lines.update(entries.payloads)
        return [None] * len(entries)

    def snapshot(self) -> bytes:
        """See `StateMachine.snapshot`."""
        return b"\n".join(sorted(self.lines))

    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""
        self.lines = set(snapshot.splitlines())


class LinkCluster(Cluster[CommandSet]):
    """Three servers with storages in memory, which get a new link at each start."""

    def __init__(self, make: LinkFactory, config: Config, nursery: trio.Nursery) -> None:
        super().__init__(nursery, CommandSet, Members(NAMES), config, make_link=make)
        self._written: set[bytes] = set()

    async def start(self, *names: NodeId, members: Members | None = None) -> None:
        """See `Cluster.start`. The running servers learn each other's addresses."""
        await super().start(*names, members=members)
        exchange_addresses({name: self.links[name] for name in self.servers})

    async def write(self, size: int = 1) -> NodeId:
        """Commit a new command of this size, and return the leader."""
        command = (b"%d" % len(self._written)).ljust(size)
        self._written.add(command)
        with expecting(f"a leader that commits a command of {len(command)} bytes", self.config):
            while True:
                for name, server in self.servers.items():
                    if server.is_leader:
                        with suppress(QuorumError):
                            await server.propose(command)
                            return name
                await trio.sleep(self.config.heartbeat)

    async def converge(self, expectation: str) -> None:
        """Wait until each server has all commands, and each knows that all three can vote."""
        with expecting(expectation, self.config):
            while not all(map(self._is_complete, self.servers)):  # noqa: ASYNC110 - no event
                await trio.sleep(self.config.heartbeat)

    def _is_complete(self, name: NodeId) -> bool:
        statistics = self.servers[name].statistics()
        all_vote = statistics.vote_counts and len(statistics.members.server_ids) == len(NAMES)
        return all_vote and self.machines[name].lines == self._written
