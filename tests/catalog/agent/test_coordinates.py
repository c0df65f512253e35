"""When an agent sends its network coordinate. Each update costs every server a sync."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest
import trio

from catalog._agent.coordinates import send_coordinates


class Node:
    """Stands in for the gossip and for the servers. Each measurement differs by up to 1 ms."""

    name, members = "n", ("n",)

    def __init__(self) -> None:
        self.place, self.random = 0.0, Random(1)
        self.sent: list[float] = []

    @property
    def coordinate(self) -> SimpleNamespace:
        """Measure the place."""
        vector = (self.place + self.random.uniform(0, 0.001),)
        return SimpleNamespace(vector=vector, error=0.1, adjustment=0.0, height=1e-5)

    async def do(self, _command, coordinates) -> None:
        """Take an update."""
        self.sent.append(coordinates[0].vector[0])


@pytest.fixture
async def settled(nursery) -> Node:
    """A node that has run for two hours."""
    node = Node()
    nursery.start_soon(send_coordinates, node, lambda: node, Random(2))
    await trio.sleep(2 * 3600)
    node.sent.clear()
    return node


async def test_coordinate_jitter_is_sent_only_once_an_hour(autojump_clock, settled):
    """It used to be sent every 15 s."""
    await trio.sleep(10 * 3600)

    assert 9 <= len(settled.sent) <= 10


@pytest.mark.parametrize(("move", "seconds"), [(0.007, 20), (0.003, 3620)])
async def test_a_large_move_is_sent_at_once_and_a_small_one_within_an_hour(
    autojump_clock, settled, move, seconds
):
    """`near` must soon avoid a node whose link has become slow."""
    settled.place += move
    await trio.sleep(seconds)

    assert settled.sent[-1] >= move
