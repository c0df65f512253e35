"""A command is changed without `at.version`, and rolled out as `docs/raft/upgrades.md` says.

The fees may then contradict earlier answers. All guarantees still hold for the orders.
"""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import trio

from quorum._server.server import loop_of
from tests.simulation.api.application import FIXED, OLD, Release, Shop
from tests.simulation.api.catching_up import enlarge_state, keep_visiting
from tests.simulation.api.checks import require
from tests.simulation.api.hosts import Host
from tests.simulation.api.network import SlowLink
from tests.simulation.api.procedures import shuffled, stop
from tests.simulation.api.workload import Caller
from tests.simulation.api.world import World

STATE_BYTES = 20_000
TRANSFER_SECONDS = 4.0
CALL_PAUSES: tuple[float, ...] = (0.5, 10.0, 30.0)
LARGE_SHARE = 0.5


async def roll_out_fix(world: World) -> None:
    """Roll out under rare or steady calls of the command, with a small or a large state."""
    random = world.random
    pause = random.choice(CALL_PAUSES)
    is_large = random.random() < LARGE_SHARE
    world.note("steady writes" if pause < 1 else "rare writes")
    await enlarge_state(world, STATE_BYTES if is_large else 0)
    for host in world.servers:
        host.may_diverge = True
    world.nursery.start_soon(_keep_charging, world, pause)
    world.nursery.start_soon(keep_visiting, world, 4.0)
    link = SlowLink(STATE_BYTES / TRANSFER_SECONDS) if is_large else None
    # A large state is compared every 2**4 seconds, and a small one every second.
    with patch("quorum._server.applying.digest_taker.log2", lambda _: 4 if is_large else 0):
        await trio.sleep(2)
        await _follow_guide(world, link)


async def _follow_guide(world: World, link: SlowLink | None) -> None:
    """Check all servers before each stop. After a divergence, return to the leader's release."""
    for host in shuffled(world):
        if await _diverged_servers(world):
            break
        await _install(world, host, FIXED, link)
        if world.random.random() < 0.3:
            await _disturb(world)
    while len({host.release for host in world.servers}) > 1:
        candidates = await _diverged_servers(world) or world.servers
        release = _leader(world).release
        host = next(server for server in candidates if server.release is not release)
        await _install(world, host, release, link)
    outcome = "completed" if world.servers[0].release is FIXED else "rolled back"
    world.note(f"rollout of {len(world.servers)} servers {outcome}")


async def _diverged_servers(world: World) -> list[Host]:
    """Wait until each server is ready, or has diverged with other code than a ready leader."""

    def is_settled() -> bool:
        leader = _leader(world)
        return leader is not None and all(
            host.is_ready or (host.has_diverged and host.release is not leader.release)
            for host in world.servers
        )

    await world.wait_until(is_settled, "a leader is ready, and the others are ready or diverged")
    return [host for host in world.servers if host.has_diverged]


async def _install(world: World, host: Host, release: Release, link: SlowLink | None) -> None:
    """Stop or kill a server, and start it with this release, sometimes much later."""
    await stop(world, host)
    await trio.sleep(world.random.choice((0, 0, 0, 5, 20)))
    world.note("start with the fix" if release is FIXED else "start without the fix", host.name)
    if link is not None:
        world.network.slow_links[host.name] = link
    host.release = release
    host.start()
    await _check_first_comparison(world, host)
    world.network.slow_links.clear()


async def _check_first_comparison(world: World, host: Host) -> None:
    """Check that a server's readiness vouches for the calls that it has had to catch up on."""
    charged = [0] * 5  # by poll; calls during the last four may still have been on their way

    def is_compared() -> bool:
        if host.replica and not host.replica.server.statistics().caught_up:
            charged.append(world.counts["call: charge_fee"])
        return host.is_ready or host.has_diverged

    await world.wait_until(is_compared, f"{host.name} is compared")
    if host.is_ready and not host.replica.server.is_leader:
        ours = _fees(host)[: charged[-5]]
        theirs = [_fees(server)[: len(ours)] for server in world.servers if server is not host]
        require(ours in theirs, "Ready means compared", f"only {host.name} has the fees {ours}")


async def _disturb(world: World) -> None:
    """Restart a server with the code that it has, which often changes the leader."""
    if not await _diverged_servers(world):
        host = world.random.choice((_leader(world), shuffled(world)[0]))
        world.note("fault: crash", host.name)
        host.crash()


async def charge_fee(caller: Caller) -> None:
    """Call the command that the fix changes."""
    await caller.timed(caller.shop.do(Shop.charge))


async def _keep_charging(world: World, pause: float) -> None:
    async with world.connect("c2") as client:
        await Caller(world, "c2", client, OLD).run([charge_fee], pause)


def _leader(world: World) -> Host | None:
    ready = (host for host in world.servers if host.is_ready)
    return next((host for host in ready if host.replica.server.is_leader), None)


def _fees(host: Host) -> list[int]:
    sessions: Any = loop_of(host.replica.server).host.machine  # a diverged server refuses reads
    return list(sessions.machine.state.fees)
