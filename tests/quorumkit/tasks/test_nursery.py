"""A nursery for background tasks."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from quorumkit._tasks.nursery import background_tasks


async def test_tasks_end_with_the_block():
    """They are cancelled, and the block does not wait for them."""
    ended = trio.Event()

    async def work() -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    async with background_tasks() as nursery:
        nursery.start_soon(work)
        await trio.testing.wait_all_tasks_blocked()

    assert ended.is_set()


async def test_an_error_in_the_block_is_raised_unwrapped():
    """It is not wrapped in a group, so a plain `except` catches it."""
    with pytest.raises(KeyError, match="mine"):
        async with background_tasks():
            raise KeyError("mine")


async def test_a_task_error_cancels_the_block_and_is_raised_unwrapped():
    """It wins over an error of the block, which it may have caused."""

    async def fail() -> None:
        raise ValueError("theirs")

    async def run() -> None:
        async with background_tasks() as nursery:
            nursery.start_soon(fail)
            try:
                await trio.sleep_forever()
            finally:
                raise KeyError("mine")

    with pytest.raises(ValueError, match="theirs"):
        await run()


async def test_an_error_during_cancellation_is_raised_unwrapped():
    """In a group it passed the handler of a client's connection, and ended the whole client."""

    async def fail() -> None:
        outer.cancel()
        raise ValueError("theirs")

    async def run() -> None:
        async with background_tasks() as nursery:
            nursery.start_soon(fail)
            await trio.sleep_forever()

    with trio.CancelScope() as outer, pytest.raises(ValueError, match="theirs"):
        await run()
