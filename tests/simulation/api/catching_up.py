"""A server returns over a slow link, while clients come and go."""

from __future__ import annotations

from functools import partial
from math import inf
from operator import methodcaller
from unittest.mock import patch

import trio

from tests.simulation.api.application import OLD, Shop
from tests.simulation.api.checks import require
from tests.simulation.api.hosts import Host
from tests.simulation.api.network import SlowLink
from tests.simulation.api.procedures import at_server, repeat, shuffled, stop
from tests.simulation.api.workload import Caller, add_order, read_orders, watch_orders
from tests.simulation.api.world import World

STATE_BYTES = 200_000
CHUNK_BYTES = 4_000
"""The sizes of a large state and of a snapshot's chunks, scaled down to keep the runs cheap."""

TRANSFER_SECONDS = 40.0
"""The time that the whole state needs on the slow link."""


async def return_over_slow_link(world: World) -> None:
    """Restart a server that needs entries or a snapshot. Its connections may keep breaking."""
    random = world.random
    await enlarge_state(world, STATE_BYTES)
    world.nursery.start_soon(keep_visiting, world, random.choice((0.5, 3.0)))
    host, needs_snapshot = shuffled(world)[0], random.random() < 0.7
    await stop(world, host)
    await trio.sleep(random.uniform(5, 10))
    if needs_snapshot:
        for _ in range(2):  # so that the missed entries are larger than the state
            await enlarge_state(world, STATE_BYTES)
        if random.random() < 0.3:
            host.wipe()
    await take_snapshots(world)
    link = SlowLink(STATE_BYTES / TRANSFER_SECONDS, lifetime=random.choice((inf, 7.0, 12.0)))
    world.note("slow link" if link.lifetime == inf else "interrupted link", host.name)
    world.network.slow_links[host.name] = link
    with patch.multiple(
        "quorum.net._snapshot_transfer", CHUNK_BYTES_MIN=CHUNK_BYTES, CHUNK_BYTES_MAX=CHUNK_BYTES
    ):
        if needs_snapshot:
            await _start_within(host, 3 * TRANSFER_SECONDS, "A transfer resumes")
        else:
            await _start_within(host, TRANSFER_SECONDS / 2, "A short absence is cheap")
    world.network.slow_links.clear()


async def _start_within(host: Host, seconds: float, promise: str) -> None:
    host.start()
    deadline = trio.current_time() + seconds
    while not host.is_ready:
        require(trio.current_time() < deadline, promise, f"{host.name} needs over {seconds:g} s")
        await trio.sleep(0.5)


async def enlarge_state(world: World, size: int) -> None:
    """Store a file of this size in place of the last one, and take snapshots."""
    upload = methodcaller("do", Shop.upload, world.random.randbytes(size))
    await repeat("the upload", partial(at_server, world.servers[0], upload))
    await trio.sleep(1.0)  # the followers apply it
    await take_snapshots(world)


async def take_snapshots(world: World) -> None:
    """Let each running server save its state."""
    for host in world.servers:
        await repeat("a snapshot", partial(at_server, host, lambda it: it.server.take_snapshot()))


async def keep_visiting(world: World, pause: float) -> None:
    """Connect again and again, so that clients try every server, and make a few calls each time."""
    while world.is_working:
        async with world.connect("c1") as client:
            caller = Caller(world, "c1", client, OLD)
            for action in world.random.choices((add_order, read_orders, watch_orders), k=3):
                if world.is_working:
                    await caller.perform(action)
                await trio.sleep(world.random.uniform(0, 2 * pause))
