"""Each queue in which calls can pile up, under twice its capacity.

Callers only react to the queues that are counted as work. For those, the excess is refused, and the
rest is answered. `test_overload.py` covers commands and queries in the event loop.
"""

from __future__ import annotations

import time
from functools import partial
from itertools import count
from random import Random
from typing import ClassVar

import pytest
import trio
from attrs import define
from trio.testing import memory_stream_pair

import quorum
from quorum._replica.service import service
from quorumkit._tasks.nursery import background_tasks
from tests.quorum.calls.load import (
    Disks,
    Shop,
    both,
    burst,
    caller_at,
    client_of,
    cluster_with,
    compute,
    flood,
)


async def check_twice_the_capacity(call, capacity, seconds=30):
    outcomes = await flood(call, 2 * capacity, seconds)
    assert outcomes["success"] > 0.85 * capacity * seconds
    assert outcomes["success"] + outcomes["Overloaded"] >= 0.99 * outcomes.total()
    assert outcomes["Overloaded"]


@both
@pytest.mark.parametrize("bandwidth", [1_000_000, 2_000_000])
async def test_large_commands_on_a_slow_disk(kind, bandwidth, autojump_clock):
    async with (
        cluster_with(Disks(bytes_per_second=bandwidth)) as cluster,
        caller_at(cluster.replicas["n1"], kind) as shop,
    ):
        order = partial(shop.do, Shop.order, 0.0, bytes(bandwidth // 10))
        await check_twice_the_capacity(order, 10)


async def test_large_results_on_a_slow_link(autojump_clock):
    size, seeds = 5000, count()
    async with (
        cluster_with(Disks()) as cluster,
        caller_at(cluster.replicas["n1"], "client", delay=0.02, bytes_per_second=10 * size) as shop,
    ):
        await check_twice_the_capacity(lambda: shop.read(Shop.export, size, next(seeds)), 10)


async def test_cheap_calls_whose_cost_is_their_decoding(monkeypatch, autojump_clock):
    """The work is neither in a command nor in a query."""

    def decode_slowly(data):
        compute(0.02)
        return decode(data)

    decode = service._decode_call
    async with (
        cluster_with(Disks()) as cluster,
        caller_at(cluster.replicas["n1"], "client") as shop,
    ):
        monkeypatch.setattr(service, "_decode_call", decode_slowly)
        await check_twice_the_capacity(partial(shop.do, Shop.order, 0.0), 50)


@pytest.mark.parametrize("break_at", [3.15, 3.3, 3.45])
async def test_work_whose_report_is_lost_with_a_connection(break_at, autojump_clock):
    """Repeated writes are answered at once, which must not make the server look idle."""
    streams = []

    async def open_stream(_address):
        await trio.sleep(1 if streams else 0)
        ours, theirs = memory_stream_pair()
        streams.append(ours)
        nursery.start_soon(replica.serve_client, theirs)
        return ours

    async def break_connection():
        await trio.sleep(break_at)
        await streams[0].aclose()

    async with (
        cluster_with(Disks()) as cluster,
        background_tasks() as nursery,
        client_of(replica := cluster.replicas["n1"]) as bystander,
        quorum.connect("n1:1", open_stream=open_stream, random=Random(0)) as client,
    ):
        nursery.start_soon(burst, partial(client.do, Shop.order, 0.04), 300)
        nursery.start_soon(break_connection)
        outcomes = await flood(partial(bystander.do, Shop.order, 0.0), 2, 8)
        nursery.cancel_scope.cancel()
    assert len(streams) == 2
    assert outcomes.slowest < 3.5


@define
class Archive:
    """Its calls block a thread for 50 ms of real time."""

    @quorum.command
    def add(self) -> None:
        time.sleep(0.05)

    def scan(self, number: int) -> int:
        time.sleep(0.06)  # longer than a query may take in the event loop
        return number


@define
class ArchiveInThread(Archive):
    in_thread: ClassVar[bool] = True


@pytest.mark.long
@pytest.mark.parametrize("machine", [ArchiveInThread, Archive], ids=["commands", "slow queries"])
async def test_calls_in_a_thread(machine):
    """The event loop is idle meanwhile. The limits are wide, because this runs in real time."""
    numbers = count()
    async with (
        cluster_with(Disks(), machine=machine) as cluster,
        client_of(cluster.replicas["n1"], timeout=4) as client,
    ):
        add, scan = (
            partial(client.do, machine.add),
            lambda: client.read(machine.scan, next(numbers)),
        )
        outcomes = await flood(add if machine is ArchiveInThread else scan, 40, 6)
    assert outcomes["success"] > 0.3 * outcomes.total()
    assert outcomes["success"] + outcomes["Overloaded"] > 0.9 * outcomes.total()
