"""Each queue in which calls can pile up, under twice its capacity.

Callers only react to the queues that are counted as work. For those, the excess is refused, and the
rest is answered. `test_overload.py` covers commands and queries in the event loop.
"""

from __future__ import annotations

import time
from functools import partial
from itertools import count

import pytest
import trio
from attrs import define

import quorum
from quorum._remote import protocol
from quorum.testing import open_cluster
from tests.quorum.calls.load import (
    Disks,
    Shop,
    both,
    caller_at,
    client_of,
    cluster_with,
    compute,
    flood,
)


async def check_twice_the_capacity(call, capacity, seconds=30):
    outcomes = await flood(call, 2 * capacity, seconds)
    print("QUEUE", dict(outcomes))
    assert outcomes["success"] > 0.85 * capacity * seconds
    assert outcomes["success"] + outcomes["Overloaded"] >= 0.99 * outcomes.total()
    assert outcomes["Overloaded"]


@both
@pytest.mark.parametrize("bandwidth", [500_000, 1_000_000, 2_000_000])
async def test_large_commands_on_a_slow_disk(kind, bandwidth, autojump_clock):
    async with (
        cluster_with(Disks(bytes_per_second=bandwidth)) as cluster,
        caller_at(cluster.replicas["n1"], kind) as shop,
    ):
        order = partial(shop.do, Shop.order, 0.0, bytes(bandwidth // 10))
        await check_twice_the_capacity(order, 10)


@pytest.mark.parametrize("size", [5000])
async def test_large_results_on_a_slow_link(size, autojump_clock):
    seeds = count()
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

    from quorum._remote import service
    decode = service._decode_call
    async with cluster_with(Disks()) as cluster, caller_at(cluster.replicas["n1"], "client") as shop:
        monkeypatch.setattr(service, "_decode_call", decode_slowly)
        await check_twice_the_capacity(partial(shop.do, Shop.order, 0.0), 50)


@define
class Archive:
    """Its calls block a thread, which needs real time."""

    @quorum.command
    def add(self) -> None:
        time.sleep(0.1)

    def scan(self, number: int) -> int:
        time.sleep(0.1)
        return number
