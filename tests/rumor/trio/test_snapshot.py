"""Tests of agents that restart from their snapshots, without seeds."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing

from rumor import (
    Agent,
    Config,
    ConfigError,
    Failed,
    Health,
    Subscription,
    Suspected,
    UserEvent,
    open_agent,
)
from rumor._snapshot import SnapshotFile, read
from rumor._trio.memory import MemoryNetwork
from rumor._trio.ports import open_sockets

Clock = trio.testing.MockClock
FAST = Config.local()


async def eventually(condition: Callable[[], bool], within: float = 30.0) -> None:
    """Wait until a condition holds."""
    with trio.fail_after(within):
        while not condition():  # noqa: ASYNC110  # a test may poll what has no event
            await trio.sleep(0.05)


def names_in(path: Path) -> set[str]:
    """Return the names of the members in a snapshot file."""
    return set(read(path.read_bytes()).members)


def living(agent: Agent) -> set[str]:
    """Return the members that this agent lists as alive."""
    return {m.name for m in agent.members.values() if m.health is Health.ALIVE}


class Cluster:
    """Members that keep their addresses and their files over restarts."""

    def __init__(self, directory: Path, size: int) -> None:
        self.network = MemoryNetwork()
        self.directory = directory
        self.addresses = {f"n{i}": ("10.0.0.1", 7_000 + i) for i in range(size)}
        self._seeds = count()

    @asynccontextmanager
    async def run(
        self, name: str, *, seeds: bool = False, again: bool = False
    ) -> AsyncIterator[Agent]:
        """Run one member, optionally with seeds."""
        async with open_agent(
            name,
            bind=self.addresses[name],
            join=[self.addresses["n0"]] if seeds else [],
            config=FAST,
            cluster="default",
            open_port=self.network.open_port,
            random=Random(next(self._seeds)),
            snapshot=self.directory / name,
            rejoin_after_leave=again,
        ) as agent:
            yield agent


async def boot(nodes: Cluster, stack: AsyncExitStack) -> dict[str, Agent]:
    """Let all of them join for the first time."""
    agents = {
        name: await stack.enter_async_context(nodes.run(name, seeds=True))
        for name in nodes.addresses
    }
    await eventually(lambda: all(len(living(a)) == len(agents) for a in agents.values()))
    await trio.sleep(1)  # files are written twice a second
    return agents


async def test_a_whole_cluster_comes_back_one_by_one_without_seeds(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """After a full outage the first member finds no peer, and the later ones find it."""
    nodes = Cluster(tmp_path, 6)
    async with AsyncExitStack() as stack:
        await boot(nodes, stack)
    async with AsyncExitStack() as stack:
        again = []
        for name in reversed(nodes.addresses):
            again.append(await stack.enter_async_context(nodes.run(name)))
            await trio.sleep(3)
        await eventually(lambda: all(len(living(a)) == 6 for a in again))

        assert {a.members[a.name].incarnation for a in again} == {1}


async def test_a_restarted_member_is_accepted_at_once(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """Its incarnation exceeds that of its previous run and of its tombstone."""
    nodes = Cluster(tmp_path, 4)
    async with AsyncExitStack() as stack, AsyncExitStack() as short:
        agents = {
            name: await stack.enter_async_context(nodes.run(name, seeds=True))
            for name in ("n0", "n1", "n2")
        }
        last = await short.enter_async_context(nodes.run("n3", seeds=True))
        await eventually(lambda: all(len(living(a)) == 4 for a in (last, *agents.values())))
        await trio.sleep(1)
        await short.aclose()
        await eventually(lambda: agents["n0"].members["n3"].health is Health.DEAD)
        async with nodes.run("n3") as back:
            assert living(back) >= {"n3"}
            await eventually(lambda: all("n3" in living(a) for a in agents.values()), within=1)

            assert agents["n0"].members["n3"].incarnation == 1


async def test_a_member_that_has_left_comes_back_only_if_asked_to(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """A clean leave is remembered; with `rejoin_after_leave` the members are, too."""
    nodes = Cluster(tmp_path, 3)
    async with AsyncExitStack() as stack:
        agents = await boot(nodes, stack)
        await agents["n2"].leave()
        assert read((tmp_path / "n2").read_bytes()).has_left
        await stack.enter_async_context(trio.open_nursery())
    async with AsyncExitStack() as stack:
        others = [await stack.enter_async_context(nodes.run(name)) for name in ("n0", "n1")]
        await eventually(lambda: living(others[0]) == {"n0", "n1"})
        async with nodes.run("n2", again=True) as back:
            await eventually(lambda: living(back) == living(others[1]) == {"n0", "n1", "n2"})
            await back.leave()
        async with nodes.run("n2") as alone:
            await trio.sleep(20)
            assert living(alone) == {"n2"}


async def events_of(subscription: Subscription, seconds: float) -> list[bytes]:
    """Read user events for this long."""
    found: list[bytes] = []
    with trio.move_on_after(seconds):
        async for event in subscription:
            if isinstance(event, UserEvent):
                found.append(event.payload)  # noqa: PERF401  # they come over time
    return found


async def test_events_from_before_a_restart_are_not_delivered_again(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """Events that were sent meanwhile are delivered, and exchanges find no difference."""
    nodes = Cluster(tmp_path, 3)
    async with AsyncExitStack() as stack, AsyncExitStack() as short:
        n0, n1 = [
            await stack.enter_async_context(nodes.run(name, seeds=True)) for name in ("n0", "n1")
        ]
        n2 = await short.enter_async_context(nodes.run("n2", seeds=True))
        await n0.broadcast("e", b"heard")
        async with n2.subscribe() as events:
            assert await events_of(events, 5) == [b"heard"]
        await short.aclose()
        await n1.broadcast("e", b"missed")
        async with nodes.run("n2") as back, back.subscribe() as events:
            received = await events_of(events, 15)
            await back.broadcast("e", b"new")
            async with n0.subscribe() as others:
                everything = await events_of(others, 10)
            before = [a.statistics().swim.exchanges for a in (n0, n1, back)]
            await trio.sleep(60)
            exchanges = sum(a.statistics().swim.exchanges for a in (n0, n1, back)) - sum(before)

        assert received == [b"missed"]
        assert everything == [b"heard", b"missed", b"new"]
        assert exchanges < 40  # one in 5 s by each: no digest shows a difference


async def test_a_member_with_a_higher_clock_receives_new_events(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """The others adopt its Lamport clock, or their events would look old to it."""
    nodes = Cluster(tmp_path, 2)
    SnapshotFile(tmp_path / "n1", cluster="default", name="n1").append([(3, 0, 500)])
    async with nodes.run("n0") as n0, nodes.run("n1", seeds=True) as n1, n1.subscribe() as events:
        await n0.broadcast("e", b"new")

        assert await events_of(events, 15) == [b"new"]


async def test_left_and_reaped_members_are_not_contacted(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """Failed members are contacted because they may be back, until they are reaped."""
    nodes = Cluster(tmp_path, 5)
    async with AsyncExitStack() as stack:
        agents = await boot(nodes, stack)
        await agents["n4"].leave()
        await trio.sleep(5)
        assert names_in(tmp_path / "n0") == {"n1", "n2", "n3"}

    file = SnapshotFile(tmp_path / "n0", cluster="default", name="n0")
    file.append([(1, "ghost", "10.9.9.9", 1)])
    config = Config(tombstone_time=60)
    async with open_agent(
        "n0",
        cluster="default",
        open_port=nodes.network.open_port,
        snapshot=tmp_path / "n0",
        config=config,
    ):
        await trio.sleep(50)
        assert "ghost" in read((tmp_path / "n0").read_bytes()).members
        await trio.sleep(20)
        assert names_in(tmp_path / "n0") == set()


async def test_stale_snapshot_members_do_not_displace_seeds(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """A member at a seed is found although a hundred remembered members are gone."""
    nodes = Cluster(tmp_path, 2)
    file = SnapshotFile(tmp_path / "n1", cluster="default", name="n1")
    file.append([(1, f"gone{number}", "10.9.9.9", number + 1) for number in range(100)])
    async with nodes.run("n1", seeds=True) as n1:
        await trio.sleep(1)
        async with nodes.run("n0"):
            await eventually(lambda: living(n1) == {"n0", "n1"}, within=300)


async def test_a_cancelled_agent_saves_its_members(autojump_clock: Clock, tmp_path: Path) -> None:
    """Most programs end by cancellation, so it must save like a normal exit."""
    nodes = Cluster(tmp_path, 2)
    with trio.CancelScope() as program:
        async with nodes.run("n0"), nodes.run("n1", seeds=True):
            program.cancel()
            await trio.sleep_forever()

    assert set(read((tmp_path / "n1").read_bytes()).members) == {"n0"}


async def test_a_cancelled_snapshot_write_is_repeated_at_shutdown(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """The cancellation may come from a timeout around `leave`, or from the agent's end."""
    nodes = Cluster(tmp_path, 2)
    async with nodes.run("n0"), nodes.run("n1", seeds=True) as n1:
        recorder = n1._snapshot
        assert recorder is not None
        async with trio.open_nursery() as nursery:
            async with recorder._write_lock:
                nursery.start_soon(recorder.write)
                await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    assert set(read((tmp_path / "n1").read_bytes()).members) == {"n0"}


@pytest.mark.long
async def test_a_disk_failure_is_logged_once_and_affects_only_the_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """When it works again everything is written."""
    nodes = Cluster(tmp_path, 2)
    path = tmp_path / "n0"

    def fail(*_: object) -> None:
        raise OSError(28, "No space left on device")

    async with nodes.run("n0") as n0, nodes.run("n1", seeds=True):
        with caplog.at_level(logging.WARNING), monkeypatch.context() as patch:
            patch.setattr("rumor._snapshot._write_all", fail)
            for number in range(4):
                await n0.set_meta({"k": str(number)})
                await trio.sleep(0.4)
        assert [r.message for r in caplog.records if f"{path}" in r.message] == [
            f"{path}: not written, will be tried again: [Errno 28] No space left on device"
        ]
        assert read(path.read_bytes()).incarnation < n0.members["n0"].incarnation
        await n0.set_meta({"k": "last"})
        await eventually(lambda: read(path.read_bytes()).incarnation == 5)

        assert set(read(path.read_bytes()).members) == {"n1"}


async def test_a_snapshot_that_cannot_be_used_is_refused_at_the_start(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    """This covers another member's file, a foreign file and an unwritable path."""
    (tmp_path / "other").write_bytes(b"hello")
    SnapshotFile(tmp_path / "bob", cluster="default", name="bob").rewrite()
    port = MemoryNetwork().open_port
    for path, words in (
        (tmp_path / "other", "not a member snapshot"),
        (tmp_path / "bob", "belongs to 'bob'"),
        (tmp_path / "no" / "such" / "directory", "No such file"),
        (tmp_path, "name a file to write"),
    ):
        with pytest.raises(ConfigError, match=words):
            async with open_agent("ada", open_port=port, snapshot=path):
                pass


async def test_two_agents_on_sockets_find_each_other_again(tmp_path: Path) -> None:
    """The test runs in real time, and then reads the snapshot file."""
    accusations: list[object] = []
    async with open_agent("ada", config=FAST, open_port=open_sockets) as ada:
        async with open_agent(
            "bob", join=[ada.address], config=FAST, snapshot=tmp_path / "bob"
        ) as bob:
            address = bob.address
            await eventually(lambda: "bob" in living(ada))
        async with (
            ada.subscribe() as events,
            open_agent("bob", bind=address, config=FAST, snapshot=tmp_path / "bob") as bob,
        ):
            await eventually(lambda: living(bob) == {"ada", "bob"})
            await eventually(lambda: ada.members["bob"].incarnation == 1, within=2)
            with trio.move_on_after(1):
                async for event in events:
                    if isinstance(event, Suspected | Failed):
                        accusations.append(event)  # noqa: PERF401  # they come over time

    assert accusations == []
    saved = read((tmp_path / "bob").read_bytes())
    assert (1, ["ada"]) == (saved.incarnation, [*saved.members])
