"""What goes wrong while an operator works. No fault destroys data, and each one ends."""

from __future__ import annotations

import trio

from tests.simulation.api.hosts import NAMES, Host
from tests.simulation.api.world import World

SECONDS_MAX = 6.0
"""The longest duration of a fault."""


async def isolate(world: World, host: Host) -> None:
    """Cut a server off from the other servers, and perhaps from the clients."""
    others = world.random.choice(((), (NAMES,)))
    await _cut(world, world.links_of(host.name, *others))


async def cut_one_way(world: World, host: Host) -> None:
    """Let a server only hear, or only speak."""
    await _cut(world, world.links_of(host.name)[world.random.randrange(2) :: 2])


async def isolate_client(world: World, _: Host) -> None:
    """Cut a client off, or only the answers to it."""
    links = world.links_of(world.random.choice(("c1", "c2")))
    await _cut(world, world.random.choice((links, links[1::2])))


async def isolate_holder(world: World, name: str) -> None:
    """Cut off the machine that has just acquired the lock. The workload causes this fault."""
    world.note("fault: isolate_holder", name)
    await _cut(world, world.links_of(name))


async def reset_connections(world: World, host: Host) -> None:
    """Close all connections of a server."""
    world.network.disconnect(host.name)


async def crash(world: World, host: Host) -> None:
    """Kill a server, or cut its power."""
    host.crash(power_cut=world.random.random() < 0.5)


async def fail_disk(world: World, host: Host) -> None:
    """Let a disk operation fail, or cut the power in the middle of it."""
    host.fail_disk(power_cut=world.random.random() < 0.5)


async def stall_disk(world: World, host: Host) -> None:
    """Let a disk finish no write for a while."""
    host.disk_works = trio.Event()
    try:
        await trio.sleep(world.random.uniform(0, SECONDS_MAX))
    finally:
        host.disk_works.set()


async def delay_storage_calls(world: World, host: Host) -> None:
    """Let some calls of a storage be slow while others go on, even during the next faults."""
    host.erratic_until = trio.current_time() + world.random.uniform(0, SECONDS_MAX)


async def fill_disk(world: World, host: Host) -> None:
    """Let no file grow for a while."""
    disk = host.disk
    disk.space = 0
    try:
        await trio.sleep(world.random.uniform(0, SECONDS_MAX))
    finally:
        disk.space = None


async def run_out_of_memory(_: World, host: Host) -> None:
    """Let a command fail on one server alone."""
    host.is_short_of_memory = True


async def _cut(world: World, links: list[tuple[str, str]]) -> None:
    world.network.cut(links)
    try:
        await trio.sleep(world.random.uniform(0, SECONDS_MAX))
    finally:
        world.network.heal(links)


FAULTS = (
    isolate,
    cut_one_way,
    isolate_client,
    reset_connections,
    crash,
    fail_disk,
    stall_disk,
    delay_storage_calls,
    fill_disk,
    run_out_of_memory,
)


async def cause_faults(world: World) -> None:
    """Cause a few faults, one after the other. Half of them strike the leader."""
    random = world.random
    for _ in range(random.randint(0, 4)):
        await trio.sleep(random.uniform(0, 3))
        leaders = [host for host in world.servers if host.replica and host.replica.server.is_leader]
        if hosts := (leaders if random.random() < 0.5 else []) or world.servers:
            fault, host = random.choice(FAULTS), random.choice(hosts)
            world.note(f"fault: {fault.__name__}", host.name)
            await fault(world, host)
