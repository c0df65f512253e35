"""`publish`, `records` and their events, on a network in memory."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from rumor import RecordChanged, TooLarge, open_agent
from rumor._config import RECORDS_BYTES_MAX
from rumor.testing import MemoryNetwork


async def test_records_reach_all_members_and_end_with_their_owner(autojump_clock) -> None:
    """A new member has them when it has joined, and its subscription begins with them."""
    run, large = partial(open_agent, open_port=MemoryNetwork().open_port), bytes(9000)
    async with run("ann") as ann:
        await ann.publish("shard/1", b"ready")
        async with run("bob", join=[ann.address]) as bob, bob.subscribe() as events:
            assert {"ann": {"shard/1": b"ready"}} == bob.records()
            await ann.publish("large", large)
            await trio.sleep(1)
            assert {"ann": {"large": large}} == bob.records("la", owner="ann")
            await ann.publish("large", None)
            await trio.sleep(1)
            await ann.leave()
            assert {} == bob.records()
            bob.close()
            changes = [
                (event.key, event.value)
                async for event in events
                if isinstance(event, RecordChanged)
            ]
    assert [("shard/1", b"ready"), ("large", large), ("large", None), ("shard/1", None)] == changes


async def test_the_records_of_a_member_have_a_limit() -> None:
    """A record that replaces another one counts once."""
    half = bytes(RECORDS_BYTES_MAX // 2)
    async with open_agent("ann") as ann:
        await ann.publish("a", half)
        await ann.publish("a", half + b"!")
        for key, value in (("b", half), ("k" * 513, b"")):
            with pytest.raises(TooLarge, match="bytes"):
                await ann.publish(key, value)
        assert ["a"] == list(ann.records()["ann"])
