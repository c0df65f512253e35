"""The simulation of the public API finds nothing, covers its procedures, and is reproducible."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import ExitStack
from operator import methodcaller
from random import Random

import pytest
import trio

from quorum._server.loop import Loop
from tests.simulation.api.__main__ import main
from tests.simulation.api.application import Order, Shop, edited
from tests.simulation.api.procedures import add, at_server, bootstrap, wait_ready
from tests.simulation.api.run import SCENARIOS, run
from tests.simulation.api.world import World


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(4):
        assert (violation := run(seed).violation) is None, f"seed {seed}: {violation}"


@pytest.mark.long
def test_no_guarantee_is_broken():
    """Each procedure runs five times, and the faults really strike."""
    counts: Counter[str] = Counter()
    for seed in range(5 * len(SCENARIOS)):
        report = run(seed)
        assert report.violation is None, f"seed {seed}: {report.violation}"
        counts += report.counts

    assert counts.keys() >= {
        "lock held",
        "lock held without waiting",
        "error: LockHeld",
        "kept key expired",
        "cancelled: add_order",
        "cancelled: read_orders",
        "old servers return",
        "edit",
        "rare writes",
        "steady writes",
        "slow disks",
        "slow link",
        "interrupted link",
        "error: ClusterRecovered",
        "server stopped: MachineFailed",
        "server stopped: StorageError",
    }


async def start_shop(nursery, request, *, orders):
    """Return a world without faults, whose three servers have stored this many orders."""
    world = World(Random(0), nursery, Counter())
    stack = ExitStack()
    request.addfinalizer(stack.close)
    stack.enter_context(world.network.installed())
    nursery.start_soon(world.network.run)
    await bootstrap(world, grows=False)
    for number in range(orders):
        await at_server(world.servers[0], methodcaller("do", Shop.add, Order(number)))
    return world


@pytest.mark.long
async def test_a_snapshot_is_resent_if_the_follower_loses_power_before_its_ack(
    nursery, autojump_clock, monkeypatch, request
):
    """Nothing closes the transfer's connection then. The simulation has found this."""
    world = await start_shop(nursery, request, orders=40)
    spare, save = world.hosts["n4"], Loop.snapshot_received

    async def lose_power(*_):
        monkeypatch.setattr(Loop, "snapshot_received", save)
        spare.crash(power_cut=True)
        await trio.sleep_forever()

    monkeypatch.setattr(Loop, "snapshot_received", lose_power)
    await add(world, spare)

    assert Loop.snapshot_received is save


async def test_a_server_without_a_state_recovers_from_a_full_disk(
    nursery, autojump_clock, request, caplog
):
    """Its write used to wait for a state, which could not arrive before the write had ended."""
    world = await start_shop(nursery, request, orders=3)
    host, other = (host for host in world.servers if not host.replica.server.is_leader)
    await trio.sleep(1)
    await host.stop(cleanly=False)
    host.release, host.disk.space = edited(range(3)), 0
    host.start()
    for number in range(3, 30):
        await at_server(other, methodcaller("do", Shop.add, Order(number)))
    await trio.sleep(8)
    assert f"the disk of {host.name} is full" in caplog.text

    host.disk.space = None
    await wait_ready(world, host)
    assert [*range(30)] == await at_server(host, methodcaller("read", Shop.numbers))


@pytest.mark.long
def test_a_seed_determines_its_run(caplog):
    """The same seed gives the same events, in the same order."""
    caplog.set_level(logging.INFO)
    logs = []
    for _ in range(2):
        caplog.clear()
        seconds = [run(seed).seconds for seed in (1, 3, 6)]
        logs.append((seconds, [line for line in caplog.messages if line.startswith("*")]))

    assert logs[0] == logs[1]


def test_the_command_reports_its_progress(capsys, monkeypatch):
    """It exits with 0 if it has found nothing."""
    monkeypatch.setattr("logging.disable", lambda _: None)
    monkeypatch.setattr("gc.freeze", lambda: None)

    assert main(["--seeds", "2", "--first", "4"]) == 0
    assert "2 of 2 seeds" in capsys.readouterr().out
