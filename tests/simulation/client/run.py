"""One run of the client's simulator: random calls and faults, and then a healthy cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from quorum._client.core.choice import AWAY_SECONDS_MAX
from quorum._client.core.requests import READ, WATCH, WRITE, RemoteCall
from quorum.errors import Indeterminate, Overloaded, Unavailable
from tests.simulation.client.world import NAMES, TIMEOUT, World, check_outcome, require

STEPS = 150
LATENCIES = (0.0005, 0.002, 0.015, 0.1, 0.15)
"""One-way delays, up to the limit of `Config.wan()`."""
FAULTS = {
    "cut": 4,
    "crash": 2,
    "freeze": 2,
    "refuse": 2,
    "lose the leader": 1,
    "elect": 1,
    "expire sessions": 2,
    "block the loop": 1,
    "fill the sockets": 1,
}
"""The weight of each fault."""


def run(seed: int) -> Counter[str]:
    """Play one seed, and count the outcomes of its calls. Raise `Violation` if one is wrong."""
    home = NAMES[0] if seed % 3 == 2 else None
    world = World(seed, [home] if home else NAMES)
    random = world.random
    world.latencies = {name: random.choice(LATENCIES) for name in NAMES}
    calls: dict[RemoteCall[Any], tuple[float, float]] = {}
    """For each call, its time and the seconds for which the loop had been blocked by then."""
    for _ in range(STEPS):
        if world.now >= world.resumes_at:
            for _ in range(random.choice((0, 1, 1, 5))):
                call = world.call(random.choice((WRITE, WRITE, WRITE, READ, WATCH)))
                calls[call] = world.now, world.seconds_blocked
            if calls and random.random() < 0.2:
                world.cancel(random.choice(list(calls)[-8:]))
        if random.random() < 0.25:
            _inject_fault(world)
        world.run_for(random.choice((0.001, 0.003, 0.003, 0.05, 0.5)))
    world.run_for(60)  # all faults end

    outcomes: Counter[str] = Counter()
    for call, (began, blocked) in calls.items():
        if call.data not in world.cancelled:
            limit = began + TIMEOUT + world.seconds_blocked - blocked + 0.1
            ended = world.ended_at.get(call, float("inf"))
            require(ended <= limit, "Timeout", f"a call of {began:g} s has ended at {ended:g} s")
            check_outcome(world, call)
            outcomes[type(call.error).__name__ if call.error else "success"] += 1
    require(outcomes, "Progress", "no call has an outcome, so nothing was checked")
    world.cluster.id = "shop"  # without an ID, each reply waits for another `hello`
    _check_failover(world)
    _check_healthy_end(world, home)
    return outcomes


def _check_failover(world: World) -> None:
    """Break the client's server, and perhaps freeze another. The third one must be found."""
    _require_answer(world, "Progress", "a healthy cluster does not answer")
    broken, random = world.server, world.random
    if random.random() < 0.5:
        world.leaderless.add(broken)
    else:
        world.refusing[broken] = Unavailable("a fault")
    world.frozen = {random.choice(NAMES)} - {broken}
    _require_answer(world, "Failover", f"the client stays at {broken}: {world.latencies}")
    world.frozen, world.leaderless, world.refusing = set(), set(), {}
    world.run_for(AWAY_SECONDS_MAX)


def _require_answer(world: World, promise: str, detail: str) -> None:
    call = world.call()
    world.run_for(TIMEOUT)
    require(call.is_done and not call.error, promise, detail)


def _check_healthy_end(world: World, home: str | None) -> None:
    for _ in range(30):
        call = world.call()
        world.run_for(0.5)
        require(call.is_done and not call.error, "Progress", "a healthy cluster does not answer")
    if home:
        require(world.server == home, "Home", "the client has not returned to its only address")
    else:
        require(world.server == world.cluster.leader, "Leader", "the client stays at a follower")
    require(len(world.wires) == 1, "No leak", f"{len(world.wires)} connections are open")
    require(not world._core._queues.requests, "No leak", "requests are left over")


def _inject_fault(world: World) -> None:
    """Begin one fault. Half of those of servers strike all servers."""
    random = world.random
    hosts = random.choice(([random.choice(NAMES)], NAMES))
    seconds = random.choice((0.01, 0.3, 2.0, 2.0, 10.0))

    def for_a_while(begin: Callable[[str], object], end: Callable[[str], object]) -> None:
        for host in hosts:
            begin(host)
        world.later(seconds, lambda: [end(host) for host in hosts])

    def cut(host: str) -> None:
        for wire in world.wires.values():
            if wire.host == host:
                wire.cut()

    def set_full(*, is_full: bool) -> None:
        for connection in world.wires:
            connection.is_full = is_full

    match random.choices(list(FAULTS), list(FAULTS.values()))[0]:
        case "cut":
            for_a_while(cut, str)
        case "crash":
            for_a_while(cut, str)
            for_a_while(world.down.add, world.down.discard)
        case "freeze":
            for_a_while(world.frozen.add, world.frozen.discard)
        case "refuse":
            error = random.choice((Unavailable, Overloaded, Indeterminate))("a fault")
            for_a_while(
                lambda host: world.refusing.update({host: error}),
                lambda host: world.refusing.pop(host, None),
            )
        case "lose the leader":
            for_a_while(world.leaderless.add, world.leaderless.discard)
        case "elect":
            world.cluster.leader = random.choice(NAMES)
        case "expire sessions":
            world.cluster.sessions.clear()
        case "block the loop":
            world.block(min(seconds, 3.0))
        case "fill the sockets":
            set_full(is_full=True)
            world.in_client(seconds, lambda: set_full(is_full=False))
