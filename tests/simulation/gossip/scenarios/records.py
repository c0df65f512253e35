"""Convergence and traffic of published records, when each member has five service instances.

The members begin with equal copies. The values are the registry's encoding of an instance with two
tags and one check. Bytes include streams, but not the headers of IP, UDP and TCP.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from catalog._agent.gossip_services.records import Published
from catalog._registry.services.checks import TtlCheck
from catalog._registry.services.values import CheckState, Service
from rumor._core import records as rules
from rumor._core.events import PublishRequested
from rumor._core.record_set import RecordSet, record_size
from rumor._core.state import State
from tests.simulation.gossip.scenarios.result import Gate, Result
from tests.simulation.gossip.world import World

INSTANCES = 5
LOADS = {
    "one change": (1, 0.0),
    "one change, 10 % loss": (1, 0.1),
    "50 changes a second": (150, 0.0),
}
"""The number of changes, 20 ms apart, and the share of datagrams that is lost."""
IDLE_SECONDS = 10.0


def records(*, nodes: int = 1000, first: int = 0) -> Result:
    """Measure a cluster without records, with idle records, and with changes."""
    result = Result(
        "records", f"{nodes} members, {INSTANCES} values of {len(_value(1))} bytes each"
    )
    world = World(Random(first))
    world.start_settled([f"m{number:05d}" for number in range(nodes)])
    states = [host.core._state for host in world.up() if host.core]
    world.run(world.config.tuning.exchange_interval)
    without = _rate(world, IDLE_SECONDS)
    _fill(states)
    idle = _rate(world, IDLE_SECONDS)
    rows: list[tuple[str, float | str, float | str]] = [
        ("no records", without, "-"),
        ("idle", idle, "-"),
    ]
    result.gates.append(Gate("idle bytes, with records to without", idle / without, 0.0, 1.1))
    for name, (changes, world.network.loss) in LOADS.items():
        for number in range(changes):
            world.after(number / 50, _change, world)
        world.run((changes - 1) / 100)  # the second half is the steady state
        rate = _rate(world, (changes - 1) / 100 + 1e-6)
        took = world.run_until(
            lambda: len({state.records.hash_sum for state in states}) == 1, within=60, look=0.01
        )
        rows.append((name, round(rate) if changes > 1 else "-", took))
        result.gates.append(Gate(f"{name}: seconds to converge", took, 0.0, 5.0))
        world.run(1)
    header = "load", "bytes/member/s", "converged after s"
    result.rows = [dict(zip(header, row, strict=True)) for row in rows]
    return result


def _value(port: int) -> bytes:
    check = CheckState.begin("service:web-1", TtlCheck(10.0), "web")
    return Published(Service("web", port=port, tags=["v1", "blue"]), (check,)).encode()


def _change(world: World) -> None:
    random = world.random
    key, port = f"s/web-{random.randrange(INSTANCES)}", random.randrange(1024, 65536)
    world.tell(random.choice(world.up()), [PublishRequested(key, _value(port))])


def _rate(world: World, seconds: float) -> float:
    before = sum(host.bytes for host in world.up())
    world.run(seconds)
    return (sum(host.bytes for host in world.up()) - before) / seconds / len(world.hosts)


def _fill(states: Sequence[State]) -> None:
    """Give all members the records of all, without the time that it takes to simulate this."""
    entries = {f"s/web-{number}": (number + 1, _value(80)) for number in range(INSTANCES)}
    size = sum(record_size(key, value) for key, (_, value) in entries.items())
    owners = [state.members.myself for state in states]
    total = sum(
        rules._version_hash(RecordSet(owner.name, owner.run_id), INSTANCES) for owner in owners
    )
    for state in states:
        state.records.hash_sum = total
        state.records.sets.update(
            (owner.name, RecordSet(owner.name, owner.run_id, INSTANCES, dict(entries), size))
            for owner in owners
        )
