"""Tests of rumor.aio and rumor.blocking: agents for programs that do not use trio."""

from __future__ import annotations

import asyncio

import pytest

import rumor
from rumor import AgentClosed, Joined, Keyring, Left, TooLarge, UserEvent, aio, blocking
from rumor._trio.memory import MemoryNetwork

WAIT_MAX = 10.0


def test_the_blocking_agent_works():
    """Members, events and queries work as in trio."""
    network = MemoryNetwork()
    with (
        blocking.fail_after(WAIT_MAX),
        blocking.open_agent("ada", open_port=network.open_port) as ada,
        ada.subscribe() as events,
    ):
        assert Joined(ada.members["ada"]) == next(events)
        with blocking.open_agent(
            "bob", open_port=network.open_port, join=[ada.address], meta={"role": "db"}
        ) as bob:
            assert "bob" == next(events).member.name
            assert {"role": "db"} == dict(ada.members["bob"].meta)
            bob.broadcast("hello", b"all")
            assert "hello" == next(event for event in events if isinstance(event, UserEvent)).name
            with bob.query("load", names=["ada"], timeout=0.3) as poll:
                query = next(events)
                assert ("bob", "load") == (query.origin, query.name)
                query.answer(b"low")
                assert [("ada", b"low")] == [
                    (response.source, response.payload) for response in poll
                ]
            with pytest.raises(TooLarge), bob.query("x" * 100):
                pytest.fail("it is too long")
            bob.leave()
        assert any(isinstance(event, Left) for event in events)
    with pytest.raises(AgentClosed, match="open another"):
        ada.broadcast("hello")


def test_the_asyncio_agent_works():
    """Members, events and queries work as in trio."""

    async def main():
        port = MemoryNetwork().open_port
        async with (
            asyncio.timeout(WAIT_MAX),
            aio.open_agent("ada", open_port=port, keyring=Keyring(b"k" * 32)) as ada,
            ada.subscribe() as events,
            aio.open_agent(
                "bob", open_port=port, join=[ada.address], keyring=Keyring(b"k" * 32)
            ) as bob,
        ):
            assert "ada" == (await anext(events)).member.name
            assert "bob" == (await anext(events)).member.name
            assert {"ada", "bob"} == (await ada.members).keys() == (await bob.members).keys()
            async with bob.query("load", names=["ada"], timeout=0.3, acks=True) as poll:
                await (await anext(events)).answer(b"low")
                assert [b"low"] == [response.payload async for response in poll]
                assert {"ada": None} == poll.acknowledged
            assert (await ada.keys.list()).is_complete

    asyncio.run(main())


def test_an_opened_agent_can_be_closed():
    async def main():
        bob = await aio.open_agent("bob", open_port=MemoryNetwork().open_port).open()
        await bob.close()
        with pytest.raises(AgentClosed):
            await bob.broadcast("hello")

    ada = blocking.open_agent("ada", open_port=MemoryNetwork().open_port).open()
    ada.close()
    with pytest.raises(AgentClosed):
        ada.broadcast("hello")
    asyncio.run(main())


@pytest.mark.parametrize("facades", [aio, blocking], ids=["aio", "blocking"])
def test_the_facades_expose_every_agent_method(facades):
    """Only the methods that run the agent are omitted."""
    names = {name for name in dir(rumor.Agent) if not name.startswith("_")}
    assert names - {"living", "rejoin", "run"} <= set(dir(facades.Agent))
