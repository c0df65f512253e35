"""Tests of key rotation in a cluster that keeps gossiping."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest
import trio
import trio.testing

from rumor import (
    Agent,
    Config,
    ConfigError,
    Failed,
    KeyReport,
    Keyring,
    KeysIncomplete,
    ProtocolError,
    Suspected,
    UserEvent,
    open_agent,
)
from rumor._core.messages import Query
from rumor._keyring import KEYS_MAX
from rumor._trio.keys import ERROR_BYTES_MAX, KEYS_QUERY, ClusterKeys, Held, parse_answer
from rumor._trio.memory import MemoryNetwork
from rumor._trio.ports import OpenPort, open_sockets

Clock = trio.testing.MockClock
OLD, NEW = b"o" * 32, b"n" * 32
fingerprint = Keyring.fingerprint


@asynccontextmanager
async def cluster(
    rings: list[Keyring], open_port: OpenPort, config: Config | None = None
) -> AsyncIterator[list[Agent]]:
    """Run an agent for each keyring, all knowing each other."""
    async with AsyncExitStack() as stack:
        agents: list[Agent] = []
        for i, keyring in enumerate(rings):
            opened = open_agent(
                f"n{i}",
                join=[agents[0].address] if agents else [],
                open_port=open_port,
                config=config,
                random=Random(i),
                keyring=keyring,
            )
            agents.append(await stack.enter_async_context(opened))
        with trio.fail_after(30):
            while any(len(agent.members) < len(rings) for agent in agents):  # noqa: ASYNC110
                await trio.sleep(0.02)
        yield agents


async def rotate_under_load(agents: list[Agent], pause: float) -> tuple[list[list[bytes]], int]:
    """Rotate the key while all agents send events; return the delivered events.

    Also return the number of accusations during the rotation.
    """
    received: list[list[bytes]] = [[] for _ in agents]
    accusations = 0
    done = trio.Event()

    async def listen(i: int) -> None:
        nonlocal accusations
        async with agents[i].subscribe() as events:
            async for event in events:
                if isinstance(event, UserEvent):
                    received[i].append(event.payload)
                accusations += isinstance(event, Suspected | Failed)

    async def talk(i: int) -> None:
        number = 0
        while not done.is_set():
            await agents[i].broadcast("news", f"{i}/{number}".encode())
            number += 1
            await trio.sleep(pause)

    async with trio.open_nursery() as nursery:
        for i in range(len(agents)):
            nursery.start_soon(listen, i)
            nursery.start_soon(talk, i)
        report = await agents[1].keys.rotate(NEW)
        assert report.is_complete
        await trio.sleep(10 * pause)
        done.set()
        with trio.fail_after(30):  # push-pull delivers the events that gossip missed
            while len({frozenset(payloads) for payloads in received}) > 1:  # noqa: ASYNC110
                await trio.sleep(pause)
        nursery.cancel_scope.cancel()
    return received, accusations


@pytest.fixture(params=["memory", "sockets"])
def clock(request: pytest.FixtureRequest) -> Clock:
    """Over memory, time jumps to whatever is due next; over sockets it runs as usual."""
    return Clock(autojump_threshold=0) if request.param == "memory" else Clock(rate=1)


async def test_a_key_rotation_causes_no_disruption(clock: Clock) -> None:
    """All agents have only the new key, every event arrived, and no member was suspected."""
    rings = [Keyring(OLD) for _ in range(5)]
    open_port = open_sockets if clock.rate else MemoryNetwork().open_port
    async with cluster(rings, open_port, Config.local()) as agents:
        received, accusations = await rotate_under_load(agents, 0.05)

        assert [(ring.primary, ring.keys) for ring in rings] == [(NEW, (NEW,))] * 5
        assert accusations == 0
        assert len(received[0]) > 20
        assert [len(payloads) for payloads in received] == [
            len(set(payloads)) for payloads in received
        ]
        for agent in agents:
            statistics = agent.statistics()
            assert statistics.datagrams_unauthentic == statistics.swim.probes_failed == 0


async def test_listing_keys_counts_the_members_with_each_key(autojump_clock: Clock) -> None:
    """Reports contain fingerprints, and never a key."""
    rings = [Keyring(OLD), Keyring(OLD, NEW), Keyring(OLD)]
    async with cluster(rings, MemoryNetwork().open_port) as agents:
        report = await agents[2].keys.list()

        assert report.keys == {fingerprint(OLD): 3, fingerprint(NEW): 1}
        assert report.primary == {fingerprint(OLD): 3}
        assert report.held["n1"] == Held((fingerprint(OLD), fingerprint(NEW)))
        assert OLD.decode() not in repr(report)


async def test_a_change_that_would_lock_out_a_member_is_refused(autojump_clock: Clock) -> None:
    """Using a key that some lack, or removing one in use, changes nothing."""
    rings = [Keyring(OLD), Keyring(OLD, NEW), Keyring(OLD, NEW)]
    async with cluster(rings, MemoryNetwork().open_port) as agents:
        with pytest.raises(KeysIncomplete, match=r"n0 would be cut off.*No key was changed"):
            await agents[1].keys.use(NEW)
        rings[0].install(NEW)
        rings[2].use(NEW)
        with pytest.raises(KeysIncomplete, match=r"n2 would be cut off.*No key was changed"):
            await agents[1].keys.remove(NEW)

        assert [ring.primary for ring in rings] == [OLD, OLD, NEW]
        assert [len(ring.keys) for ring in rings] == [2, 2, 2]


async def test_a_member_where_the_operation_fails_is_named(autojump_clock: Clock) -> None:
    """A full keyring stops the rotation at its first step, and the call may be repeated."""
    full = Keyring(OLD, *[bytes([i]) * 16 for i in range(KEYS_MAX - 1)])
    rings = [Keyring(OLD), full, Keyring(OLD)]
    async with cluster(rings, MemoryNetwork().open_port) as agents:
        with pytest.raises(
            KeysIncomplete, match=r"install: 2 of 3 .*n1 could not: there"
        ) as caught:
            await agents[0].keys.rotate(NEW)
        report = caught.value.report
        assert isinstance(report, KeyReport)
        assert set(report.failed) == {"n1"}
        assert [ring.primary for ring in rings] == [OLD] * 3

        full.remove(full.keys[-1])
        await agents[0].keys.rotate(NEW)
        assert {ring.primary for ring in rings} == {NEW}
        assert rings[0].keys == (NEW,)


async def test_key_rotation_reports_an_unresponsive_member(autojump_clock: Clock) -> None:
    """The member is isolated but not yet dead. The rotation succeeds after the heal."""
    rings = [Keyring(OLD) for _ in range(4)]
    network = MemoryNetwork()
    config = Config(suspicion_multiplier=1_000)
    async with cluster(rings, network.open_port, config) as agents:
        network.cut([agents[3].address])
        with pytest.raises(KeysIncomplete, match="no answer from n3"):
            await agents[0].keys.rotate(NEW)
        assert {ring.primary for ring in rings} == {OLD}
        network.heal()
        await trio.sleep(30)
        await agents[0].keys.rotate(NEW)

        assert [ring.keys for ring in rings] == [(NEW,)] * 4


async def test_a_rotation_removes_what_an_earlier_one_has_left(autojump_clock: Clock) -> None:
    """The earlier one stopped after some members, including the caller, removed the old key."""
    rings = [Keyring(NEW), Keyring(NEW, OLD), Keyring(NEW)]
    async with cluster(rings, MemoryNetwork().open_port) as agents:
        await agents[0].keys.rotate(NEW)

        assert [ring.keys for ring in rings] == [(NEW,)] * 3


async def test_loss_delays_a_rotation_and_does_not_stop_it(autojump_clock: Clock) -> None:
    """A tenth of the datagrams is lost: the silent are asked again."""
    rings = [Keyring(OLD) for _ in range(8)]
    network = MemoryNetwork(Random(2), loss=0.1)
    async with cluster(rings, network.open_port) as agents:
        report = await agents[5].keys.rotate(NEW)

        assert report.is_complete
        assert [ring.keys for ring in rings] == [(NEW,)] * 8


async def test_key_operations_need_a_keyring_and_a_key(autojump_clock: Clock) -> None:
    """Missing keyrings and invalid keys are refused locally, and users cannot forge operations."""
    port = MemoryNetwork().open_port
    async with open_agent("plain", open_port=port) as plain:
        with pytest.raises(ConfigError, match="no keyring"):
            _ = plain.keys
        with pytest.raises(ValueError, match="reserved"):
            async with plain.query(KEYS_QUERY, b"i" + NEW):
                pass
    async with open_agent("sealed", open_port=port, keyring=Keyring(OLD)) as sealed:
        with pytest.raises(ConfigError, match="16, 24 or 32"):
            await sealed.keys.install(b"short")


def order(clock: int, payload: bytes) -> Query:
    """Return a query that carries a key operation."""
    address = ("10.0.0.1", 1)
    return Query(clock, "z", 0, 1, KEYS_QUERY, payload, address, 1, acks=False, relays=0)


def never_sends() -> Callable[..., trio.abc.AsyncResource]:
    """Stand in for the function that sends operations, which must not be called."""
    raise AssertionError


def test_an_older_operation_that_arrives_late_is_refused() -> None:
    """Otherwise a member that missed `use` could fall back to the old key, after the others."""
    ring = Keyring(OLD, NEW)
    keys = ClusterKeys(ring, lambda *_: never_sends(), list, list)  # type: ignore[arg-type]
    executed = parse_answer(keys.execute(order(5, b"u" + NEW)))
    late = parse_answer(keys.execute(order(4, b"u" + OLD)))

    assert executed == Held((fingerprint(NEW), fingerprint(OLD)))
    assert late == Held(executed.fingerprints, "a later order came first")
    assert ring.primary == NEW


@pytest.mark.parametrize(
    "payload",
    [b"", b"?", b"i", b"ishort", b"u" + b"x" * 32, b"r" + bytes.fromhex(fingerprint(OLD))],
)
def test_an_invalid_operation_changes_nothing(payload: bytes) -> None:
    """The answer has the reason, truncated to fit."""
    ring = Keyring(OLD)
    keys = ClusterKeys(ring, lambda *_: never_sends(), list, list)  # type: ignore[arg-type]
    answer = keys.execute(order(1, payload))

    assert parse_answer(answer).error
    assert len(answer) <= 1 + 8 + ERROR_BYTES_MAX
    assert ring.keys == (OLD,)


@pytest.mark.parametrize("payload", [b"", b"\0", b"\1short", b"\xff" + b"x" * 100])
def test_an_answer_that_cannot_be_read_is_a_protocol_error(payload: bytes) -> None:
    """It never raises IndexError."""
    with pytest.raises(ProtocolError):
        parse_answer(payload)


@pytest.mark.parametrize("way", ["return", "force_leave", "force"])
async def test_a_rotation_waits_for_a_failed_member(autojump_clock: Clock, way: str) -> None:
    """It may only be cut off, and could never return with the old key."""
    network, rings = MemoryNetwork(), [Keyring(OLD) for _ in range(3)]
    async with cluster(rings, network.open_port) as agents:
        network.cut([agents[2].address])
        await trio.sleep(30)
        with pytest.raises(KeysIncomplete, match=r"use: .*n2 as failed.*No key was changed"):
            await agents[0].keys.rotate(NEW)
        with pytest.raises(KeysIncomplete, match=r"remove: .*n2 as failed"):
            await agents[0].keys.remove(NEW)
        if way == "return":
            network.heal()
            await trio.sleep(15)
        elif way == "force_leave":
            await agents[0].force_leave("n2")
        await agents[0].keys.rotate(NEW, force=way == "force")

        assert [ring.keys for ring in rings] == [(NEW,), (NEW,), (NEW if way == "return" else OLD,)]


async def test_a_newcomer_does_not_lock_out_a_member_that_failed_before_it_joined(
    autojump_clock: Clock,
) -> None:
    """Only the others know of that member."""
    network, rings = MemoryNetwork(), [Keyring(OLD) for _ in range(2)]
    async with cluster(rings, network.open_port) as (ann, bob):
        network.cut([bob.address])
        await trio.sleep(60)
        async with open_agent("cem", open_port=network.open_port, keyring=Keyring(OLD)) as cem:
            await cem.join([ann.address])
            await trio.sleep(5)
            with pytest.raises(KeysIncomplete, match="n0 could not: it counts n1 as failed"):
                await cem.keys.rotate(NEW)
            network.heal()
            await trio.sleep(15)
            await cem.keys.rotate(NEW)

        assert [ring.keys for ring in rings] == [(NEW,), (NEW,)]
