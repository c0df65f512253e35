"""Snapshots of replicated objects: each is read back and compared."""

from __future__ import annotations

from collections import defaultdict, deque
from datetime import UTC, datetime, timedelta, timezone
from functools import reduce
from itertools import count
from typing import Any

import cbor2
import pytest
import trio
from attrs import define, field

from quorum import Config, ConfigError, command
from quorum._machine.state_machine import snapshot_bytes
from quorum._objects.commands import ARGUMENT_DEPTH_MAX, encode
from quorum._objects.replicated_object import Replicated
from quorum.errors import SnapshotFailed
from quorum.testing import open_cluster

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def nested(depth, inner=0):
    return reduce(lambda value, _: [value], range(depth), inner)


@define
class Shop:
    """A state with fields whose values may not survive a snapshot."""

    price: float = 0.0
    opened: datetime = NOON
    recent: deque[int] = field(factory=deque)
    stock: dict[str, int] = field(factory=dict)
    anything: Any = 0

    @command
    def store(self, value: Any) -> None:
        """Keep a value."""
        self.anything = value

    @command
    def wrap(self, depth: int) -> None:
        """Make the state deeper, by a command that is flat itself."""
        self.anything = nested(depth, self.anything)

    @command
    def remember(self, recent: deque[int]) -> None:
        """Keep a queue."""
        self.recent = recent


UNSUPPORTED = [
    ("stock", defaultdict(count().__next__)),
    ("stock", {"tea": range(2)}),
    ("anything", nested(250)),
    ("anything", nested(450)),
    ("anything", object()),
]


@pytest.mark.long
@pytest.mark.parametrize(("name", "value"), UNSUPPORTED)
def test_a_value_that_would_change_is_rejected_with_its_field(name, value):
    """The check runs when the machine is opened, and for each snapshot."""
    with pytest.raises(ConfigError, match=f"field `{name}"):
        Replicated(Shop(**{name: value}))
    machine = Replicated(Shop())
    machine.state = Shop(**{name: value})
    with pytest.raises(ValueError, match=f"field `{name}"):
        snapshot_bytes(machine)


@pytest.mark.parametrize(
    "zone", [None, UTC, timezone(timedelta(hours=-3.5)), timezone(timedelta(hours=2), "East 2")]
)
def test_a_time_keeps_its_offset(zone):
    """It also keeps the name of its zone, or that it has none."""
    opened, restored = NOON.replace(microsecond=1, tzinfo=zone), Replicated(Shop())
    restored.restore(snapshot_bytes(Replicated(Shop(opened=opened))))
    assert f"{opened:%c %f %z %Z}" == f"{restored.state.opened:%c %f %z %Z}"


@pytest.mark.parametrize("price", [1, 2**60 + 1, True, 1.5, -0.0, float("nan")])
def test_a_number_round_trips_exactly(price):
    """A restored replica must compute the same results as the others."""
    restored = Replicated(Shop())
    restored.restore(snapshot_bytes(Replicated(Shop(price))))

    assert repr(price) == repr(restored.state.price)


def test_an_argument_that_no_snapshot_could_hold_is_rejected():
    """The error comes before anything is written."""
    with pytest.raises(TypeError, match=r"`value.* is nested too deeply"):
        encode(Shop.store, nested(ARGUMENT_DEPTH_MAX + 1))
    with pytest.raises(TypeError, match="`recent` would arrive"):
        encode(Shop.remember, [1])  # type: ignore[arg-type]


async def test_a_state_that_grows_too_deep_keeps_its_log(autojump_clock):
    """The state thus survives a restart, and a later command can repair it."""
    async with open_cluster(Shop, names=["a"], config=Config(tail_entries=0)) as cluster:
        await cluster.replicas["a"].do(Shop.wrap, 210)
        with pytest.raises(SnapshotFailed, match="anything"):
            await cluster.servers["a"].take_snapshot()
        await cluster.stop("a")
        await cluster.start("a")
        assert await cluster.replicas["a"].read(lambda shop: shop.anything == nested(210))

        await cluster.replicas["a"].do(Shop.store, nested(ARGUMENT_DEPTH_MAX))
        assert await cluster.servers["a"].take_snapshot()


async def test_bytes_that_are_no_commands_stop_no_server(autojump_clock):
    """This holds even if they look like a call."""
    calls = [[1, 2], ["store", 5], ["store", {"value": nested(350)}]]
    payloads = [b"", b"\xff", *map(cbor2.dumps, calls)]
    async with open_cluster(Shop) as cluster:
        await (await cluster.leader()).propose_many(payloads)
        await trio.sleep(1)
        assert [Shop()] * 3 == await cluster.settle()
