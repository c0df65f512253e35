"""Real servers with a finite capacity, slow disks and slow links, in virtual time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import asynccontextmanager
from math import inf
from random import Random

import pytest
import trio
from attrs import Factory, define
from trio.testing import memory_stream_pair

import quorum
from quorum.batteries import Lock
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage
from quorum.testing import Cluster
from quorumkit._tasks.nursery import background_tasks

PACKET_BYTES = 1400

both = pytest.mark.parametrize("kind", ["replica", "client"])


def compute(seconds):
    """Keep the event loop busy. All servers share it, so each of them adds to a command's cost."""
    trio.lowlevel.current_clock().jump(seconds)  # type: ignore[attr-defined]


@define
class Shop:
    orders: int = 0
    lock: Lock = Factory(Lock)

    @quorum.command
    def order(self, seconds: float, attachment: bytes = b"") -> None:
        compute(seconds)
        self.orders += 1

    def count(self, seconds: float = 0.0) -> int:
        compute(seconds)
        return self.orders

    def export(self, size: int, seed: int) -> bytes:
        return Random(seed).randbytes(size)


@define
class Disks:
    """The speed of all servers' disks, which a test may change at any time."""

    sync_seconds: Callable[[], float] = lambda: 0.003
    bytes_per_second: float = inf


class SlowStorage(MemoryStorage):
    def __init__(self, members, disks):
        super().__init__(members=members)
        self._disks = disks

    def persist_nowait(self, order):
        return False

    async def persist(self, batch):
        size = sum(len(data) for order in batch if order.entries for data in order.entries.payloads)
        await trio.sleep(self._disks.sync_seconds() + size / self._disks.bytes_per_second)
        await super().persist(batch)


@asynccontextmanager
async def cluster_with(disks, *, names=("n1",), config=None, machine=Shop):
    """Run servers on these disks, and yield their cluster once it has a leader."""
    members = Members(voters=names)
    async with background_tasks() as nursery:
        cluster = Cluster(
            nursery,
            machine,
            members,
            config or quorum.Config(),
            MemoryNetwork(delay=0.001),
            make_storage=lambda _: SlowStorage(members, disks),
        )
        await cluster.start()
        await cluster.leader()
        yield cluster


async def _carry(source, target, delay, bytes_per_second):
    """Pass data on in one direction, as a link with this latency and bandwidth does."""

    async def deliver():
        async for due, packet in arrivals:
            await trio.sleep_until(due)
            await target.send_all(packet)

    departures, arrivals = trio.open_memory_channel[tuple[float, bytes]](inf)
    async with background_tasks() as nursery:
        nursery.start_soon(deliver)
        while packet := await source.receive_some(PACKET_BYTES):
            await trio.sleep(len(packet) / bytes_per_second)
            departures.send_nowait((trio.current_time() + delay, bytes(packet)))


@asynccontextmanager
async def client_of(replica, *, delay=0.0, bytes_per_second=inf, timeout=15.0):
    """Connect a client that reaches only this server."""

    async def open_stream(_address):
        ours, theirs = memory_stream_pair()
        nursery.start_soon(replica.serve_client, theirs)
        if not delay and bytes_per_second == inf:
            return ours
        near, far = memory_stream_pair()
        nursery.start_soon(_carry, far, ours, delay, bytes_per_second)
        nursery.start_soon(_carry, ours, far, delay, bytes_per_second)
        return near

    options = {"open_stream": open_stream, "random": Random(0), "timeout": timeout}
    async with background_tasks() as nursery, quorum.connect("n1:1", **options) as client:
        yield client


@asynccontextmanager
async def caller_at(replica, kind, **link):
    """Yield the replica or a client of it, which has made a few writes."""
    async with client_of(replica, **link) as client:
        caller = replica if kind == "replica" else client
        for _ in range(3):
            await caller.do(Shop.order, 0.0)
        yield caller


class Outcomes(Counter[str]):
    """The number of calls by the name of their error, or "success"."""

    slowest = 0.0
    """The seconds that the slowest call took."""

    async def record(self, call):
        started_at = trio.current_time()
        try:
            await call()
            self["success"] += 1
        except (quorum.QuorumError, trio.TooSlowError) as error:
            self[type(error).__name__] += 1
        self.slowest = max(self.slowest, trio.current_time() - started_at)


async def flood(call, rate, seconds):
    """Start calls at this rate, and count their outcomes."""
    outcomes, started_at = Outcomes(), trio.current_time()
    async with trio.open_nursery() as nursery:
        for number in range(int(rate * seconds)):
            if trio.current_time() < (due := started_at + number / rate):
                await trio.sleep_until(due)
            nursery.start_soon(outcomes.record, call)
    return outcomes


async def burst(call, count):
    """Start calls all at once, and count their outcomes."""
    outcomes = Outcomes()
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(outcomes.record, call)
    return outcomes
