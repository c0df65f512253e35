"""Common mistakes each give one error or log line that says what to do."""

from __future__ import annotations

import logging
import random
import time
from functools import wraps

import pytest
import trio
from attrs import define

from quorum import Config, ConfigError, command
from quorum._config import Tuning
from quorum._server.applying import applier
from quorum._server.applying.applier import SLOW_SECONDS
from quorum.errors import MachineFailed
from quorum.lowlevel import (
    CommandMachine,
    JournalStorage,
    Members,
    MemoryNetwork,
    MemoryStorage,
    OnDisk,
    Sessions,
    TcpLinks,
    open_replica,
    open_server,
)
from quorum.testing import open_cluster
from tests.quorum.conftest import Journal


class Late(Journal):
    """A machine whose snapshot would include later commands, which a restart applies again."""

    def snapshot(self):
        """Read the state at the first `next`."""
        yield super().snapshot()


class LateDigest(Journal):
    """A machine whose replicas would seem to differ."""

    def state_digest(self):
        """Read the state at the first `next`."""
        yield self.snapshot()


def traced(method):
    """Wrap a method in a plain function, as a tracer does."""
    return wraps(method)(lambda *arguments: method(*arguments))  # noqa: PLW0108 - it hides the kind


class TracedLate(Journal):
    """A machine like `Late`, whose generator a decorator hides."""

    snapshot = traced(Late.snapshot)


class Unnumbered(Journal):
    """A machine that counts its versions from 0."""

    version = 0


class Forgetful:
    """A machine without the base class."""

    def apply(self, entries):
        """Do nothing."""
        return [None] * len(entries)

    def snapshot(self):
        """Do nothing."""
        return b""


@pytest.mark.parametrize("wrap", [lambda machine: machine, Sessions], ids=["alone", "in sessions"])
@pytest.mark.parametrize(
    ("machine", "words"),
    [
        (Late(), "must not `yield`"),
        (LateDigest(), "must not `yield`"),
        (TracedLate(), "must not `yield`"),
        (Forgetful(), "is not a quorum.lowlevel.StateMachine"),
        (Unnumbered(), "version is 0, must be from 1"),
    ],
)
async def test_an_invalid_state_machine_starts_nothing(machine, words, wrap):
    """The error names the mistake."""
    with pytest.raises(ConfigError, match=words):
        async with open_server(
            "ann", wrap(machine), storage=MemoryStorage(), links=MemoryNetwork().link("ann")
        ):
            pass


def test_subclassing_on_disk_provides_no_default_sync():
    """Otherwise the log would be compacted although the machine has stored nothing."""

    class Unsynced(Journal, OnDisk):
        open = Journal.restore  # type: ignore[assignment]
        export = close = Journal.snapshot  # type: ignore[assignment]

    with pytest.raises(TypeError, match=r"abstract method '?sync"):
        Unsynced()  # type: ignore[abstract]


def test_a_digest_set_as_an_instance_attribute_is_used():
    """Otherwise replicas would not be compared, and nobody would know."""

    class Plain(Journal):
        state_digest = CommandMachine.state_digest

    machine = Plain()
    assert not machine.has_digest
    vars(machine)["state_digest"] = machine.snapshot
    assert machine.has_digest


@pytest.mark.parametrize(
    ("node", "name", "cluster", "words"),
    [
        ("bob", "ann", "shop", "names of different servers, 'ann' and 'bob'"),
        ("ann", "bob", "shop", "names of different servers, 'ann' and 'bob'"),
        ("ann", "ann", "ship", "names of different clusters, 'shop' and 'ship'"),
    ],
)
async def test_a_storage_or_link_of_another_server_or_cluster_is_refused(
    tmp_path, machine, node, name, cluster, words
):
    """The server, the storage and the link each get these names separately."""
    storage = JournalStorage(tmp_path / "ann", name=node, cluster="shop")
    links = TcpLinks(name, cluster, bind=("127.0.0.1", 0))
    with pytest.raises(ConfigError, match=words):
        async with open_server("ann", machine, storage=storage, links=links):
            pass
    assert not (tmp_path / "ann").exists()


async def test_a_server_without_members_logs_a_warning(machine, autojump_clock, caplog):
    """Its members may have been forgotten."""
    link = MemoryNetwork().link("ann")
    async with open_server("ann", machine, storage=MemoryStorage(), links=link):
        await trio.sleep(4)
        assert "" == caplog.text
        await trio.sleep(2)
    assert "ann has no members, and no leader has contacted it" in caplog.text


@define
class Sleeper:
    """Its command blocks, as a request to another service would."""

    naps: int = 0

    @command
    def nap(self, seconds: float) -> int:
        """Sleep."""
        time.sleep(seconds)
        self.naps += 1
        return self.naps


@define
class Waker(Sleeper):
    """A newer release."""

    @command
    def wake(self) -> None:
        """A new command that lacks its `since` version."""


async def test_a_blocking_command_is_logged(caplog, monkeypatch):
    """The log line has the index, the duration and advice. A quick command causes none."""
    monkeypatch.setattr(applier, "SLOW_SECONDS", SLOW_SECONDS)  # other tests run without a limit
    naps: list[float] = []
    monkeypatch.setattr(time, "sleep", naps.append)
    monkeypatch.setattr(applier, "perf_counter", lambda: sum(naps))
    storage = MemoryStorage(members=Members(voters=("ann",)))
    async with open_replica(
        "ann", Sleeper(), storage=storage, links=MemoryNetwork().link("ann")
    ) as replica:
        await replica.do(Sleeper.nap, 0.05)
        await replica.do(Sleeper.nap, 0.2)
    (line,) = (record.message for record in caplog.records if record.levelno >= logging.WARNING)
    assert "took 0.2 s" in line
    assert "for entries" in line
    assert "do slow work before a command is proposed" in line


class Heavy(CommandMachine):
    """A machine whose snapshot takes long."""

    def command(self, entry):
        """Do nothing."""

    def snapshot(self):
        """Take long."""
        time.sleep(0.15)
        return b""

    def restore(self, snapshot):
        """Do nothing."""


async def test_a_slow_snapshot_is_named_in_the_log(caplog, monkeypatch, autojump_clock):
    """The log line includes advice."""
    monkeypatch.setattr("quorum._server.applying.snapshot_taker.SLOW_SECONDS", 0.1)
    storage, link = MemoryStorage(members=Members(voters=("ann",))), MemoryNetwork().link("ann")
    config = Config(tuning=Tuning(snapshot_entries=1))
    async with open_server("ann", Heavy(), storage=storage, links=link, config=config) as server:
        await server.wait_leader()
        await server.propose(b"")
        await trio.sleep(1)
    assert "s for a snapshot" in caplog.text
    assert "return it in chunks" in caplog.text


async def test_an_older_release_skips_no_unknown_command(autojump_clock, caplog):
    """An initial voter that comes too late takes the leader's state, and says why."""
    network, names = MemoryNetwork(), ("ann", "bob", "cem")

    def opened(name, state):
        storage = MemoryStorage(members=Members(voters=names))
        return open_replica(name, state, storage=storage, links=network.link(name))

    async with opened("ann", Waker()) as ann, opened("bob", Waker()):
        await ann.do(Waker.wake)
        async with opened("cem", Sleeper()) as cem:
            await cem.do(Sleeper.nap, 0)
            assert cem.server.counters().snapshots_received
    assert "asks for 'wake', which Sleeper does not have" in caplog.text


@define
class Dice:
    """A machine that leaves something to chance."""

    eyes: int = 0

    @command
    def throw(self) -> None:
        """Produce a different number on every replica."""
        self.eyes = random.randrange(10**9)

    @command
    def rest(self) -> None:
        """Do nothing."""


async def test_a_test_cluster_names_the_entry_at_which_replicas_diverge(autojump_clock):
    """It compares the states after each command."""

    async def play():
        async with open_cluster(Dice) as cluster:
            for method in (Dice.rest, Dice.rest, Dice.throw, Dice.rest):
                await cluster.replicas["n1"].do(method)

    with pytest.raises(MachineFailed, match=r"equal before entry 6: .*Look for a clock"):
        await play()
