"""A link and a storage with only the methods of their protocols keep the guarantees."""

from __future__ import annotations

from functools import partial
from random import Random
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

import quorum
from quorum._server.server import simulate_crash
from quorum.batteries import Counter
from quorum.net import Link, wire
from quorum.storage import Storage
from tests.quorum.replica.test_edited_code import OLD, SUFFIXED


def only(protocol, part):
    """Hide everything of a link or a storage that its protocol does not name."""
    names = [name for name in vars(protocol) if not name.startswith("_")]
    return SimpleNamespace(**{name: getattr(part, name) for name in names})


async def run_counter(name, link, initial_voters, *, task_status, **options):
    storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(initial_voters))
    with trio.CancelScope() as scope:
        async with quorum.lowlevel.open_replica(
            name, Counter(), storage=storage, links=link, **options
        ) as it:
            task_status.started((it, scope))
            await trio.sleep_forever()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(15))
async def test_a_sole_initial_voter_with_a_new_disk_rejoins(seed, nursery, autojump_clock):
    """It was the leader, so the others call it only after their election timeouts."""
    network, random = quorum.lowlevel.MemoryNetwork(), Random(seed)

    async def start(name, initial_voters=()):
        # An initial voter campaigns at once, which is quickest.
        config = evolve(quorum.Config.wan(), campaign_at_start=bool(initial_voters))
        run = partial(run_counter, config=config, random=Random(random.random()))
        return await nursery.start(run, name, only(Link, network.link(name)), initial_voters)

    ann, scope = await start("ann", ["ann"])
    await ann.do(Counter.add, 100)
    for name in ("bob", "cem"):
        await start(name)
        await ann.server.add_member(name)
        await trio.sleep(3)

    scope.cancel()
    await trio.sleep(1)
    ann, _ = await start("ann", ["ann"])

    assert 101 == await ann.do(Counter.add, 1)


async def test_concurrent_calls_respect_the_message_size_limit(nursery, autojump_clock):
    """Their batches must not grow into commands that are above `message_bytes_max`."""
    network, names, counters, sizes = quorum.lowlevel.MemoryNetwork(), ["ann", "bob"], [], []

    def send(name, sends):
        sizes.extend(len(wire.encode(outgoing.message)) for outgoing in sends)
        network.link(name).send(sends)

    for name in names:
        link = only(Link, network.link(name))
        link.send = partial(send, name)
        run = partial(run_counter, config=quorum.Config(message_bytes_max=4000))
        counters.append((await nursery.start(run, name, link, names))[0])
    for counter in counters:
        await counter.do(Counter.add, 1)
    async with trio.open_nursery() as callers:
        for counter in counters * 200:
            callers.start_soon(counter.do, Counter.add, 256**100)

    assert 2000 < max(sizes) <= 4000


def open_alone(state, storage):
    return quorum.lowlevel.open_replica(
        "a", state, storage=storage, links=quorum.lowlevel.MemoryNetwork().link("a")
    )


async def test_edited_code_does_not_replay_old_commands(autojump_clock):
    """The server refuses to start after a crash, as it does on our own storage."""
    storage = only(Storage, quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(["a"])))
    async with open_alone(OLD(), storage) as users:
        await users.do(OLD.add, "eva")
        simulate_crash(users.server)

    with pytest.raises(quorum.errors.MachineFailed):
        async with open_alone(SUFFIXED(), storage):
            pass


async def test_no_server_starts_on_an_incomplete_storage():
    """A storage that was written for 0.5 may lack these."""
    storage = only(Storage, quorum.lowlevel.MemoryStorage())
    del storage.is_full, storage.sync_applied

    with pytest.raises(quorum.ConfigError, match="lacks is_full, sync_applied"):
        async with open_alone(Counter(), storage):
            pass
