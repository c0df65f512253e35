"""A client keeps one key alive through all faults of a run, and dies at its end."""

from __future__ import annotations

from typing import Any

import trio

from quorum.batteries import Lease, keep_alive
from tests.simulation.api.checks import require
from tests.simulation.api.hosts import Host
from tests.simulation.api.world import World

OWNER = "c2"
"""The client, and also its key."""

MARGIN = 1.0
"""Seconds for the messages in flight, and for the interval at which we look."""


async def stay_present(ttl: float, shop: Any) -> None:
    """Keep the owner's key alive."""
    async with keep_alive(shop.part(lambda shop: shop.leases), OWNER, 0, ttl=ttl):
        await trio.sleep_forever()


async def check_presence(world: World) -> None:
    """After the faults, the key returns and stays. Then its owner dies, often with the leader."""
    ttl = world.presence_ttl
    await trio.sleep(ttl)  # a key from before the last outage may still expire
    await world.wait_until(lambda: OWNER in _keys(world), "the kept key is back")
    version = _keys(world)[OWNER].version
    await trio.sleep(ttl + world.random.uniform(0, ttl / 3))
    found = _keys(world).get(OWNER)
    require(found and found.version == version, "No lease ends early", f"the kept key is {found}")

    died = trio.current_time()
    world.network.cut(world.links_of(OWNER))
    if world.random.random() < 0.5:
        _leaders(world)[0].crash(power_cut=True)
        await world.wait_until(lambda: _leaders(world), "there is a new leader")
    election = trio.current_time() - died
    await world.wait_until(lambda: not _keys(world), "all keys have expired")
    lasted = trio.current_time() - died
    detail = f"the last key expired after {lasted:.2f} s, with an election of {election:.2f} s"
    require(lasted >= ttl * 2 / 3 - MARGIN, "No lease ends early", detail)
    require(lasted <= ttl + election + MARGIN, "No key outlives its process", detail)
    world.note("kept key expired")


def _leaders(world: World) -> list[Host]:
    return [host for host in world.servers if host.replica and host.replica.server.is_leader]


def _keys(world: World) -> dict[str, Lease[int]]:
    """Return the keys at the server that has applied the most."""
    replicas = [host.replica for host in world.servers if host.replica]
    newest = max(replicas, key=lambda replica: replica.server.applied_index)
    return dict(newest._run_query(lambda shop: shop.leases.keys, (), {}))
