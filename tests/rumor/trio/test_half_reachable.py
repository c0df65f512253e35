"""A member that is half reachable tells its user and its log the likely cause."""

from __future__ import annotations

import logging
from random import Random

import pytest
import trio

from rumor import Config, JoinFailed, Reachable, Unreachable, open_agent
from rumor._core.self_check import FAULT_CLEAR_INTERVALS
from rumor._core.state import Fault
from rumor._trio.memory import MemoryPort
from rumor.testing import MemoryNetwork
from tests.rumor.trio.recording_cluster import Watched, open_cluster

VICTIM = ("10.0.0.5", 7946)
CALM = FAULT_CLEAR_INTERVALS * Config().tuning.exchange_interval
MTU = 1_400


@pytest.fixture
def firewall(monkeypatch) -> set[Fault]:
    """Return the faults of the member at `VICTIM`, for the test to change."""
    faults: set[Fault] = set()
    dial, deliver = MemoryPort.dial, MemoryPort.deliver

    async def filtered_dial(port, to):
        if (Fault.STREAMS_IN in faults and to == VICTIM) or (
            Fault.STREAMS_OUT in faults and port.address == VICTIM
        ):
            await trio.sleep_forever()
        return await dial(port, to)

    def filtered_deliver(port, data, source):
        if Fault.DATAGRAMS not in faults or port.address != VICTIM:
            deliver(port, data, source)

    monkeypatch.setattr(MemoryPort, "dial", filtered_dial)
    monkeypatch.setattr(MemoryPort, "deliver", filtered_deliver)
    return faults


def causes(member: Watched) -> set[str]:
    """Return the causes that a member has reported about itself."""
    return {
        event.cause for event in member.only(Unreachable) if event.member.name == member.agent.name
    }


def warnings(caplog) -> list[str]:
    """Return the warnings, except that about missing keys."""
    records = [record for record in caplog.records if record.levelno >= logging.WARNING]
    return [record.getMessage() for record in records if record.event != "unsealed"]


@pytest.mark.long
@pytest.mark.parametrize(
    "faults",
    [{Fault.STREAMS_IN, Fault.STREAMS_OUT}, {Fault.STREAMS_OUT}, {Fault.DATAGRAMS}],
    ids=["no TCP", "no outgoing TCP", "no UDP"],
)
async def test_a_member_behind_a_firewall_reports_it(autojump_clock, caplog, firewall, faults):
    """It does so once, and again when the firewall is gone; the other members do not."""
    async with open_cluster() as cluster:
        *others, victim = await cluster.boot(5)

        async def publish_large_records() -> None:
            for number in range(40):
                for member in (others[number % 4], victim):
                    await member.agent.publish("large", bytes([number]) * 4_000)
                await trio.sleep(3)

        firewall.update(faults)
        await publish_large_records()
        assert {fault.value for fault in faults} == causes(victim)
        assert [set()] * 4 == [causes(member) for member in others]
        assert len(faults) == len(warnings(caplog))
        assert all("m4 unreachable" in text and "firewall" in text for text in warnings(caplog))

        firewall.clear()
        await trio.sleep(CALM + 30)  # the members soon have nothing to exchange
        assert "m4" in [event.member.name for event in victim.only(Reachable)]
        assert 0 == victim.agent.statistics().swim.unreachable


@pytest.mark.parametrize("fault", [Fault.STREAMS_IN, Fault.STREAMS_OUT])
@pytest.mark.parametrize("end", ["firewall", "others"])
async def test_partial_reachability_clears_in_an_idle_cluster(autojump_clock, firewall, fault, end):
    """No exchange is needed after the firewall, or the other member, has gone."""
    async with open_cluster() as cluster:
        other, victim = await cluster.start(0), await cluster.start(4)
        firewall.add(fault)
        for number in range(5):
            for member in (other, victim):
                await member.agent.publish("large", bytes([number]) * 4_000)
                await trio.sleep(2)
        await trio.sleep(60)
        assert {fault.value} == causes(victim)

        if end == "firewall":
            firewall.clear()
            await trio.sleep(CALM)
        else:
            await cluster.kill(other)
        await trio.sleep(30)
        assert 0 == victim.agent.statistics().swim.unreachable


@pytest.mark.long
@pytest.mark.parametrize("owner", [0, 4])
async def test_a_member_whose_large_packets_are_lost_reports_it(autojump_clock, monkeypatch, owner):
    """Its streams open, and the small first messages of each exchange pass."""
    dial = MemoryPort.dial

    async def narrow_dial(port, to):
        stream = await dial(port, to)
        send_all, receive_some = stream.send_all, stream.receive_some

        async def send_small(data):
            if len(data) > MTU:
                await trio.sleep_forever()
            await send_all(data)

        async def receive_small(max_bytes):
            if max_bytes > MTU:
                await trio.sleep_forever()
            return await receive_some(max_bytes)

        if VICTIM in (port.address, to):
            monkeypatch.setattr(stream, "send_all", send_small)
            monkeypatch.setattr(stream, "receive_some", receive_small)
        return stream

    async with open_cluster() as cluster:
        *others, victim = members = await cluster.boot(5)
        monkeypatch.setattr(MemoryPort, "dial", narrow_dial)
        await members[owner].agent.publish("large", Random(1).randbytes(4_000))
        await trio.sleep(200)

        assert {True} == {"MTU" in cause for cause in causes(victim)}
        assert [] == victim.only(Reachable)
        assert [set()] * 4 == [causes(member) for member in others]


@pytest.mark.long
async def test_partial_reachability_persists_while_tcp_to_another_group_fails(
    autojump_clock, monkeypatch
):
    """Streams within each group work all the time."""
    dial = MemoryPort.dial

    async def dial_within_group(port, to):
        if (port.address in group) != (to in group):
            await trio.sleep_forever()
        return await dial(port, to)

    async with open_cluster() as cluster:
        members = await cluster.boot(6)
        group = {member.agent.address for member in members[:3]}
        monkeypatch.setattr(MemoryPort, "dial", dial_within_group)
        await members[0].agent.publish("large", Random(1).randbytes(4_000))
        await trio.sleep(300)

        assert any(causes(member) for member in members)
        for member in members:
            assert len(causes(member)) == len(member.only(Unreachable))
            assert [] == member.only(Reachable)


async def test_one_failed_stream_is_not_reported_as_partial_reachability(autojump_clock, firewall):
    """There is no third member whose streams could disprove it."""
    async with open_cluster() as cluster:
        other, victim = await cluster.start(0), await cluster.start(4)
        firewall.update({Fault.STREAMS_IN, Fault.STREAMS_OUT})
        await other.agent.publish("large", bytes(4_000))
        await trio.sleep(2)
        firewall.clear()
        await trio.sleep(60)

        assert [set(), set()] == [causes(other), causes(victim)]


@pytest.mark.long
async def test_a_lossy_network_is_not_taken_for_a_firewall(autojump_clock):
    """Now and then several probes in a row are answered over TCP only."""
    async with open_cluster() as cluster:
        members = await cluster.boot(4)
        cluster.network.random, cluster.network.loss = Random(1), 0.3
        await trio.sleep(600)

        assert [set()] * 4 == [causes(member) for member in members]


async def test_a_member_with_tcp_blocked_learns_of_lost_events(autojump_clock, firewall):
    """It cannot fetch the event that it has missed, and no later one shows the gap."""
    async with open_cluster() as cluster:
        ann, *_, victim = await cluster.boot(5)
        firewall.update({Fault.STREAMS_IN, Fault.STREAMS_OUT})
        cluster.network.cut([VICTIM])
        await ann.agent.broadcast("last")
        await trio.sleep(3)
        cluster.network.heal()
        await trio.sleep(30)

        assert (0, 1) == victim.account


@pytest.mark.long
async def test_a_member_with_tcp_blocked_rejoins_after_a_partition(autojump_clock, firewall):
    """Both sides have declared each other dead, and no exchange can tell them otherwise."""
    async with open_cluster() as cluster:
        ann, *_, victim = members = await cluster.boot(5)
        firewall.update({Fault.STREAMS_IN, Fault.STREAMS_OUT})
        cluster.network.cut([VICTIM])
        await ann.agent.broadcast("missed")
        await trio.sleep(60)
        assert ["m4"] == victim.agent.living()
        cluster.network.heal()
        await trio.sleep(30)
        await ann.agent.broadcast("later")
        await trio.sleep(15)

        assert [5] * 5 == [len(member.agent.living()) for member in members]
        assert (1, 1) == victim.account


@pytest.mark.long
async def test_a_member_with_tcp_blocked_rejoins_restarted_members(autojump_clock, firewall):
    """They answer its pings, but have never heard of it."""
    async with open_cluster() as cluster:
        *others, victim = await cluster.boot(5)
        firewall.update({Fault.STREAMS_IN, Fault.STREAMS_OUT})
        cluster.network.cut([VICTIM])
        await trio.sleep(60)
        await cluster.kill(*others)
        others = await cluster.boot(4, random=Random(5))
        await others[0].agent.broadcast("missed")
        await trio.sleep(15)
        cluster.network.heal()
        await trio.sleep(60)

        assert [5] * 5 == [len(member.agent.living()) for member in (*others, victim)]
        assert (0, 1) == victim.account


@pytest.mark.long
async def test_a_quickly_restarted_member_needs_tcp_to_rejoin(autojump_clock, caplog, firewall):
    """This is a limit that the guarantees state: the member knows only itself until then."""
    async with open_cluster() as cluster:
        ann, *_, victim = await cluster.boot(5)
        firewall.update({Fault.STREAMS_IN, Fault.STREAMS_OUT})
        await cluster.kill(victim)
        victim = await cluster.start(4, random=Random(5))
        await trio.sleep(30)
        assert ["m4"] == victim.agent.living()
        assert "m4" in ann.agent.living()
        assert any(text.startswith("m4: no seed answered") for text in warnings(caplog))
        firewall.clear()
        await trio.sleep(60)

        assert len(victim.agent.living()) == 5


@pytest.mark.long
async def test_a_firewall_between_two_pairs_is_reported(autojump_clock, monkeypatch):
    """No member has three others with which its streams fail."""
    dial, pair = MemoryPort.dial, {"10.0.0.1", "10.0.0.2"}

    async def filtered_dial(port, to):
        if (port.address[0] in pair) != (to[0] in pair):
            await trio.sleep_forever()
        return await dial(port, to)

    async with open_cluster() as cluster:
        members = await cluster.boot(4)
        monkeypatch.setattr(MemoryPort, "dial", filtered_dial)
        await members[0].agent.publish("large", bytes(4_000))
        await trio.sleep(200)

        assert any(causes(member) for member in members)


async def test_an_address_may_be_a_list(autojump_clock):
    """A pair has this form when it comes from a file of settings."""
    async with open_cluster() as cluster:
        ann, bob = await cluster.start(0), await cluster.start(4, advertise=list(VICTIM))

        assert VICTIM == bob.agent.address == ann.agent.members["m4"].address


async def test_a_member_with_a_wrong_address_reports_it(autojump_clock, caplog):
    """A subscription that begins later is told too."""
    async with open_cluster() as cluster:
        others = await cluster.boot(4)
        victim = await cluster.start(4, advertise="10.9.9.9:7946")
        await trio.sleep(30)

        assert {Fault.ADDRESS.value} == causes(victim)
        assert [set()] * 4 == [causes(member) for member in others]
        (text,) = warnings(caplog)
        assert "10.9.9.9:7946" in text
        assert "check `advertise`" in text
        assert 1 == victim.agent.statistics().swim.unreachable
        async with victim.agent.subscribe() as events:
            assert Unreachable in [type(await anext(events)) for _ in range(6)]


@pytest.mark.long
@pytest.mark.parametrize("wrong", [{2}, {0, 1, 2}], ids=["one member", "all members"])
async def test_a_seed_with_a_wrong_address_reports_it(autojump_clock, wrong):
    """Joins reach it at its real address, which says nothing about the advertised one."""
    async with open_cluster() as cluster:
        seeds = [f"10.0.0.{number + 1}:7946" for number in range(3)]
        members = []
        for number in range(3):
            advertise = f"10.9.9.{number + 1}:7946" if number in wrong else None
            members.append(await cluster.start(number, join=seeds, advertise=advertise))
        await trio.sleep(150)  # six suspicions take 90 to 135 s if nobody can be reached

        for number, member in enumerate(members):
            assert ({Fault.ADDRESS.value} if number in wrong else set()) == causes(member)
            assert member.agent.name not in [event.member.name for event in member.only(Reachable)]


@pytest.mark.long
async def test_a_member_with_a_wrong_address_fetches_the_events_that_it_has_missed(autojump_clock):
    """No other member can begin an exchange with it, and no later event shows the gap."""
    async with open_cluster() as cluster:
        ann, *_ = await cluster.boot(4)
        victim = await cluster.start(4, advertise="10.9.9.9:7946")
        await trio.sleep(20)
        cluster.network.cut([VICTIM])
        await ann.agent.broadcast("last")
        await trio.sleep(5)
        cluster.network.heal()
        await trio.sleep(40)

        assert (1, 0) == victim.account


@pytest.mark.long
async def test_loss_partitions_and_crashes_are_not_reported_as_partial_reachability(autojump_clock):
    """Streams fail and members are suspected, but no member is half reachable."""
    async with open_cluster() as cluster:
        members = await cluster.boot(8)
        cluster.network.random, cluster.network.loss = Random(1), 0.05
        for number in range(1, 5):
            cluster.network.cut([member.agent.address for member in members[:number]])
            await members[0].agent.publish("large", bytes([number]) * 4_000)
            await trio.sleep(10 * number)
            cluster.network.heal()
            await trio.sleep(20)
        await cluster.kill(*members[2:])
        await trio.sleep(60)

        assert [set()] * 8 == [causes(member) for member in members]


@pytest.mark.long
async def test_the_successor_of_a_frozen_member_reports_no_firewall(
    autojump_clock, caplog, firewall
):
    """Streams to the old address time out after the successor has taken over the name."""
    async with open_cluster() as cluster:
        await cluster.boot(5)
        firewall.add(Fault.STREAMS_IN)
        cluster.network.cut([VICTIM])
        async with open_agent(
            "m4",
            cluster="c",
            bind="10.0.0.6:7946",
            join=["10.0.0.1:7946"],
            open_port=cluster.network.open_port,
            random=Random(5),
        ) as successor:
            for load in range(60):
                await successor.publish("load", bytes([load]))
                await trio.sleep(0.5)

        assert "half reachable" not in caplog.text


async def test_a_member_does_not_complain_about_its_own_address_among_the_seeds(
    autojump_clock, caplog
):
    """All members can have the same list of seeds, and the same form of address."""
    port, own = MemoryNetwork().open_port, "10.0.0.1:7946"
    async with open_agent("a", bind=own, join=[own], open_port=port) as agent:
        assert ("10.0.0.1", 7946) == agent.address
        assert [] == warnings(caplog)
        with pytest.raises(JoinFailed, match=r"10\.0\.0\.2:7946") as raised:
            await agent.join([own, "10.0.0.2:7946"])
        assert own not in str(raised.value)
