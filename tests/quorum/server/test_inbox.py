"""Tests of quorum._server.inbox: many producers, and one consumer that takes all events."""

from __future__ import annotations

import trio
from trio.testing import wait_all_tasks_blocked

from quorum._core.events import EntriesApplied, Persisted
from quorum._server.inbox import Inbox


async def test_take_returns_all_events():
    """Each event is returned once, in order of arrival."""
    inbox = Inbox()
    inbox.put(Persisted(1))
    inbox.extend([EntriesApplied(1), EntriesApplied(2)])
    await inbox.wait()
    assert [Persisted(1), EntriesApplied(1), EntriesApplied(2)] == inbox.take()
    assert [] == inbox.take()


async def test_waiting_ends_with_an_event(autojump_clock):
    """An event or a call of `wake` ends the wait."""
    inbox = Inbox()
    for bring in (lambda: inbox.put(EntriesApplied(1)), inbox.wake):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(inbox.wait)
            await wait_all_tasks_blocked()
            bring()
        inbox.take()


async def test_waiting_ends_with_the_deadline(autojump_clock, nursery):
    """The deadline may be later, earlier or already past."""
    inbox = Inbox()
    nursery.start_soon(inbox.run)
    begun = trio.current_time()
    for deadline, expected in [(3, 3), (10, 10), (11, 11), (5, 11)]:
        inbox.set_alarm(begun + deadline, trio.current_time())
        await inbox.wait()
        assert expected == trio.current_time() - begun
        assert [] == inbox.take()


async def test_the_latest_deadline_counts(autojump_clock, nursery):
    """The deadline may move earlier or later between two waits."""
    inbox = Inbox()
    nursery.start_soon(inbox.run)
    begun = trio.current_time()
    for old, new in [(100, 2), (3, 50), (60, 61)]:
        inbox.set_alarm(begun + old, trio.current_time())
        nursery.start_soon(inbox.wait)
        await wait_all_tasks_blocked()
        inbox.put(EntriesApplied(1))
        await wait_all_tasks_blocked()
        inbox.take()
        inbox.set_alarm(begun + new, trio.current_time())
        await inbox.wait()
        assert new == trio.current_time() - begun
        inbox.take()


async def test_other_tasks_can_add_to_a_pending_batch(autojump_clock):
    """`wait` yields once: tasks that are ready join the same batch."""
    inbox = Inbox()

    async def bring():
        inbox.put(EntriesApplied(2))

    async with trio.open_nursery() as nursery:
        inbox.put(EntriesApplied(1))
        nursery.start_soon(bring)
        await inbox.wait()
        await inbox.wait()
        assert [EntriesApplied(1), EntriesApplied(2)] == inbox.take()


async def test_a_cancelled_wait_leaves_the_inbox_usable(autojump_clock):
    """A cancelled waiter is not woken later."""
    inbox = Inbox()
    with trio.move_on_after(1):
        await inbox.wait()
    inbox.put(EntriesApplied(1))
    await inbox.wait()
    assert [EntriesApplied(1)] == inbox.take()
