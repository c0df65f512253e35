"""A socket is polled only while that pays, and polling keeps no other task waiting."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from quorum.core.effects import Send
from quorum.core.messages import AppendReply, ConfirmLeader, ConfirmReply
from quorum.net import polling
from quorum.net.polling import PAUSE_MAX, PENALTY, SCORE_MAX, SCORE_MIN, Poller
from tests.quorum.net.helpers import open_links, wait_until


class Pair:
    """Two connected sockets, a poller for one of them, and the poller's clock."""

    def __init__(self):
        self.ours, self.theirs = trio.socket.socketpair()
        self.poller = Poller(self.ours)
        self.now = 0.0
        self.sleeps = False

    async def is_polling(self):
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        return not self.sleeps

    async def sleep_until_readable(self, socket):
        self.sleeps = True
        await trio.lowlevel.wait_readable(socket)
        self.sleeps = False

    async def exchange(self, *, seconds):
        """Send a byte after this time; return whether the poller has polled for it."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.poller.wait_readable)
            polled = await self.is_polling()
            self.now += seconds
            assert await self.is_polling() == (polled and seconds < 1)
            await self.theirs.send(b"x")
        await self.ours.recv(1)
        return polled

    async def series(self, count, *, seconds):
        return [await self.exchange(seconds=seconds) for _ in range(count)]


@pytest.fixture
def pair(monkeypatch):
    """A pair whose clock only the test advances."""
    pair = Pair()
    monkeypatch.setattr(polling, "perf_counter", lambda: pair.now)
    monkeypatch.setattr(polling, "wait_readable", pair.sleep_until_readable)
    monkeypatch.setattr(polling, "POLL_SECONDS", 1.0)
    with pair.ours, pair.theirs:
        yield pair


async def test_polling_begins_after_short_waits_and_ends_after_long_ones(pair):
    """However long the busy time was, four waits poll in vain."""
    assert await pair.series(SCORE_MIN + 1, seconds=0.5) == [False] * SCORE_MIN + [True]
    assert all(await pair.series(2 * SCORE_MAX, seconds=0.5))
    assert await pair.series(6, seconds=2) == [True] * 4 + [False] * 2


async def test_short_bursts_are_never_polled(pair):
    """Their pauses would waste more than polling gains."""
    for _ in range(3):
        assert not any(await pair.series(PENALTY - 1, seconds=0))
        assert not await pair.exchange(seconds=2)


async def test_polling_that_delays_the_peer_is_tried_less_and_less(pair):
    """As on a single core, only the waits that poll are long. A success resets the pause."""

    async def pause():
        waits = 0
        while not await pair.exchange(seconds=2 if pair.poller._score >= SCORE_MIN else 0):
            waits += 1
        return waits - SCORE_MIN

    assert [await pause() for _ in range(8)] == [0, 16, 32, 64, 128, 256, PAUSE_MAX, PAUSE_MAX]
    await pair.series(PAUSE_MAX + 2 * SCORE_MAX, seconds=0)
    await pair.series(4, seconds=2)
    assert await pause() == 16


async def test_polling_sees_the_end_of_the_stream(pair):
    """It does not wait for its time to pass."""
    await pair.series(SCORE_MIN, seconds=0)
    pair.theirs.close()
    await pair.poller.wait_readable()

    assert await pair.ours.recv(1) == b""


async def test_constant_data_does_not_prevent_cancellation(pair):
    """Each wait is a checkpoint."""
    await pair.series(SCORE_MIN, seconds=0)
    await pair.theirs.send(b"x")
    with trio.testing.assert_checkpoints():
        await pair.poller.wait_readable()


@pytest.mark.parametrize(
    ("message", "allowed", "expected"),
    [
        (ConfirmLeader(1, 1), True, True),
        (ConfirmReply(1, 1), True, True),
        (ConfirmReply(1, 1), False, False),
        (AppendReply(1, 1, 1), True, False),
    ],
)
async def test_links_poll_only_after_confirmations(
    nursery, monkeypatch, message, allowed, expected
):
    """Writes need the processor for their syncs."""
    used = trio.Event()

    async def wait_readable(_):
        used.set()
        await trio.sleep_forever()

    monkeypatch.setattr(Poller, "wait_readable", wait_readable)
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob", busy_poll=allowed)
    ann.learn("bob", bob.address)
    ann.send([Send("bob", message)])
    await wait_until(lambda: mailbox.events)

    assert used.is_set() == expected
