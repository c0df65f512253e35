"""A member gets each user event, or `EventsLost`; a healthy one gets the events."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest
import trio

from rumor import Config, EventsLost, Failed, Left, Overloaded, UserEvent
from rumor._core import event_ledger
from tests.rumor.trio.recording_cluster import Watched, open_cluster

SMALL = Config(events_max=16)


async def send(member: Watched, count: int, *, pause: float = 0.1) -> None:
    """Broadcast events at a rate that is not refused."""
    for number in range(count):
        await member.agent.broadcast("invalidate", b"%d" % number)
        await trio.sleep(pause)


@pytest.mark.long
async def test_a_member_that_is_cut_off_for_two_seconds_learns_what_it_lost(autojump_clock):
    """Of 600 events the others remember 512, and no member fails meanwhile."""
    async with open_cluster() as cluster:
        ann, bob, cem = await cluster.boot(3)
        cluster.network.cut([cem.agent.address])
        await send(ann, 600, pause=2 / 600)
        cluster.network.heal()
        await trio.sleep(15)

        assert [(600, 0), (600, 0), (512, 88)] == [member.account for member in (ann, bob, cem)]
        assert [] == cem.only(Failed)


@pytest.mark.long
@pytest.mark.parametrize(("count", "account"), [(1, (1, 0)), (20, (16, 4))])
async def test_the_last_events_of_a_dead_sender_are_found_after_a_long_partition(
    autojump_clock, count, account
):
    """No later event shows the gap, and the sender is already forgotten."""
    async with open_cluster() as cluster:
        _, bob, cem = await cluster.boot(3, config=Config(events_max=16, tombstone_time=60))
        cluster.network.cut([cem.agent.address])
        await send(bob, count)
        await cluster.kill(bob)
        await trio.sleep(300)
        cluster.network.heal()
        await trio.sleep(30)

        assert account == cem.account


@pytest.mark.long
async def test_a_burst_from_all_members_is_delivered_or_reported(autojump_clock):
    """Together they send far more than they remember, on a network that loses datagrams."""
    async with open_cluster() as cluster:
        members = await cluster.boot(8, config=SMALL)
        cluster.network.random, cluster.network.loss = Random(1), 0.3
        sent = []

        async def burst(member: Watched) -> None:
            for _ in range(40):
                with suppress(Overloaded):
                    await member.agent.broadcast("burst")
                    sent.append(member)
                await trio.sleep(0.02)

        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(burst, member)
        await trio.sleep(30)

        assert len(sent) > 2 * SMALL.events_max
        assert [len(sent)] * 8 == [sum(member.account) for member in members]


@pytest.mark.parametrize("number", [1, 3], ids=["restart", "start"])
async def test_an_event_from_before_the_join_is_spread(autojump_clock, number):
    """Its clock is earlier than those of all events that the others remember."""
    async with open_cluster() as cluster:
        ann, bob, cem = await cluster.boot(3, config=SMALL)
        await send(bob, 40)
        await cluster.kill(bob)
        new = await cluster.start(number, config=SMALL, join=[])
        await new.agent.broadcast("early")
        await new.agent.join([ann.agent.address])
        await trio.sleep(15)

        for member in (ann, cem):
            assert (41, 0) == member.account
            assert "early" == member.only(UserEvent)[-1].name


async def test_a_new_member_is_not_told_of_losses_from_before_its_start(autojump_clock):
    """It gets the events that are remembered, and then the members have nothing to compare."""
    async with open_cluster() as cluster:
        members = await cluster.boot(3, config=SMALL)
        await send(members[0], 40)
        members.append(await cluster.start(3, config=SMALL))
        await send(members[0], 1)
        await trio.sleep(15)
        exchanges = [member.agent.statistics().swim.exchanges for member in members]
        await trio.sleep(60)

        assert (17, 0) == members[-1].account
        assert exchanges == [member.agent.statistics().swim.exchanges for member in members]


@pytest.mark.long
async def test_lost_datagrams_alone_lose_no_event(autojump_clock):
    """All members send for a minute while three datagrams in ten are lost."""
    async with open_cluster() as cluster:
        members = await cluster.boot(6)
        cluster.network.random, cluster.network.loss = Random(2), 0.3
        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(lambda peer: send(peer, 120, pause=0.5), member)
        await trio.sleep(20)

        assert [(720, 0)] * 6 == [member.account for member in members]


async def test_event_tracking_keeps_the_latest_senders_at_capacity(autojump_clock, monkeypatch):
    """Senders come and go, some send before they join, and the first one sends again at the end."""
    monkeypatch.setattr(event_ledger, "SERIES_MAX", 4)
    monkeypatch.setattr("rumor._core.user_events.SERIES_MAX", 4)
    async with open_cluster() as cluster:
        ann, bob = await cluster.boot(2)
        await send(ann, 2)
        for number in range(2, 12):
            visitor = await cluster.start(number, join=[] if number % 2 else [ann.agent.address])
            await send(visitor, 1)
            await visitor.agent.join([ann.agent.address])
            await trio.sleep(15)
            await visitor.agent.leave()
            await cluster.kill(visitor)
        await send(ann, 1)
        await trio.sleep(15)

        assert [(13, 0), (13, 0)] == [ann.account, bob.account]
        assert 4 == len(ann.agent._swim.event_counts)
        assert ann.agent._swim.event_counts == bob.agent._swim.event_counts


@pytest.mark.parametrize("is_cut_off", [True, False], ids=["late join", "join before subscribe"])
async def test_a_member_with_a_snapshot_learns_what_it_lost_while_it_was_down(
    autojump_clock, tmp_path, is_cut_off
):
    """The events that its predecessor has delivered are neither delivered nor reported."""
    async with open_cluster() as cluster:
        (ann,) = await cluster.boot(1, config=SMALL)
        bob = await cluster.start(1, config=SMALL, snapshot=tmp_path / "bob")
        await send(ann, 30)
        await cluster.kill(bob)
        cluster.network.cut([ann.agent.address] if is_cut_off else [])
        await cluster.start(2, config=SMALL)
        await send(ann, 20)
        bob = await cluster.start(1, config=SMALL, snapshot=tmp_path / "bob")
        cluster.network.heal()
        await trio.sleep(15)

        assert (16, 4) == bob.account


async def test_a_leave_message_tells_of_events_that_have_reached_nobody(autojump_clock):
    """The link returns after the last datagram with the event, and before `leave` gives up."""
    async with open_cluster() as cluster:
        ann, cem, bob, *_ = await cluster.boot(6)
        cluster.network.cut([cem.agent.address])
        await cem.agent.broadcast("last")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cem.agent.leave)
            await trio.sleep(1.2)
            cluster.network.heal()
        await cluster.kill(cem)
        await trio.sleep(15)

        assert [(1, 1)] * 2 == [
            (len(member.only(Left)), sum(member.account)) for member in (ann, bob)
        ]


async def test_the_events_of_one_side_of_a_partition_do_not_displace_those_of_the_other(
    autojump_clock,
):
    """Each side remembers its own events, but has no room for both."""
    async with open_cluster() as cluster:
        ann, bob = await cluster.boot(2, config=SMALL)
        cluster.network.cut([ann.agent.address])
        await trio.sleep(30)
        await send(ann, 12)
        await send(bob, 12)
        cluster.network.heal()
        await trio.sleep(15)

        assert [(24, 0), (24, 0)] == [ann.account, bob.account]


async def test_a_subscription_buffers_all_events_of_a_push_pull(autojump_clock):
    """They arrive in one step, so that even a fast reader cannot keep up."""
    async with open_cluster() as cluster:
        config = Config(events_max=2_000)
        ann, bob = [await cluster.start(number, config=config, join=[]) for number in range(2)]
        await send(ann, 1_100, pause=0)
        await bob.agent.join([ann.agent.address])
        await trio.sleep(0.01)

        assert (1_100, 0) == bob.account


async def test_a_program_that_subscribes_again_after_a_loss_is_not_told_again(autojump_clock):
    """The program would resubscribe forever. Only a subscription that has read the loss counts."""
    async with open_cluster() as cluster:
        ann, bob = await cluster.boot(2, config=SMALL)
        cluster.network.cut([bob.agent.address])
        await send(ann, 20)
        cluster.network.heal()
        await trio.sleep(15)
        async with bob.agent.subscribe() as events:
            await anext(events)

        losses = []
        for _ in range(3):
            with trio.move_on_after(1):
                async with bob.agent.subscribe() as events:
                    async for event in events:
                        losses += [event.count] if isinstance(event, EventsLost) else []

        assert losses == [4]


@pytest.mark.parametrize("unread", [0, 2_000], ids=["in the queue", "beyond the queue"])
async def test_a_second_loss_that_was_not_read_is_told_to_the_next_subscription(
    autojump_clock, unread
):
    """To have read of the first loss says nothing about the second."""
    async with open_cluster() as cluster:
        ann, bob = await cluster.boot(2, config=SMALL)

        async def lose_events() -> None:
            cluster.network.cut([bob.agent.address])
            await send(ann, 20)
            cluster.network.heal()
            await trio.sleep(15)

        await lose_events()
        async with bob.agent.subscribe() as events:
            while not isinstance(await anext(events), EventsLost):
                pass
            for number in range(unread):
                await bob.agent.publish("key", b"%d" % number)
            await lose_events()

        async with bob.agent.subscribe() as events:
            with trio.fail_after(1):
                while not isinstance(await anext(events), EventsLost):
                    pass
