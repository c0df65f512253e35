"""The link of `examples/bus_link.py`, on simulated carriers and on a real MQTT broker."""

from __future__ import annotations

import os
import runpy
import shutil
import socket
import subprocess
import sys
from collections import defaultdict
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio
from attrs import define, evolve, field

from quorum import Config
from quorum.core import InstallSnapshot, Send, TimeoutNow
from quorum.storage._memory_storage import MemorySnapshot
from quorum.testing import LINK_CHECKS
from quorum.testing._link_checks import MARK, running, send_until_received
from quorum.testing._link_cluster import LinkCluster

EXAMPLES = Path(__file__).parents[2] / "examples"
BusLink = runpy.run_path(str(EXAMPLES / "bus_link.py"))["BusLink"]
each_check = pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)


@define
class SimulatedBroker:
    """Keeps the frames for stopped servers, and repeats some frames later."""

    frame_bytes: int
    bytes_per_second: float
    loss: float
    random: Random = field(factory=lambda: Random(1))
    queues: dict[str, Any] = field(
        factory=lambda: defaultdict(lambda: trio.open_memory_channel(inf))
    )

    def link(self, name):
        return BusLink(name, "test", self.connect, self.frame_bytes)

    @asynccontextmanager
    async def connect(self, name, arrived):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.deliver, name, arrived)
            yield self.publish

    def publish(self, to, frame):
        assert len(frame) <= self.frame_bytes
        if self.random.random() >= self.loss:
            self.queues[to][0].send_nowait(frame)

    async def deliver(self, name, arrived):
        earlier = b"not a frame"
        async for frame in self.queues[name][1]:
            await trio.sleep(len(frame) / self.bytes_per_second)
            arrived(frame)
            if self.random.random() < 0.2:
                arrived(earlier)
                earlier = frame


@pytest.mark.long
@each_check
async def test_the_link_works_on_a_slow_broker(check, autojump_clock):
    """The largest message takes sixteen election timeouts."""
    await check(SimulatedBroker(60_000, 1_000_000, loss=0.0).link)


@pytest.mark.long
@each_check
async def test_the_link_works_on_a_lossy_radio(check, autojump_clock):
    """It has frames of 250 bytes at 115 kbit/s, and the settings that the guide advises."""
    config = evolve(Config.wan(), message_bytes_max=1000, command_bytes_max=1000)
    await check(SimulatedBroker(250, 14_400, loss=0.02).link, config)


class Topics:
    """A carrier that delivers each frame to all subscribers of a name, as MQTT does."""

    def __init__(self):
        self.subscribers = []
        self.loses = lambda _sender, _receiver, _frame: False
        """Selects the frames that are lost between two links."""
        self.published = 0

    def link(self, name):
        @asynccontextmanager
        async def connect(_, arrived):
            self.subscribers.append((link, arrived))
            try:
                yield partial(self.publish, link)
            finally:
                self.subscribers.remove((link, arrived))

        link = BusLink(name, "test", connect)
        return link

    def publish(self, sender, to, frame):
        self.published += 1
        assert self.published < 10_000, "the links answer each other without end"
        for link, arrived in self.subscribers:
            if link.name == to and not self.loses(sender, link, frame):
                arrived(frame)


@asynccontextmanager
async def ann_and_two_bobs(topics):
    async with (
        running(topics.link, Config(), "ann", "bob") as (ann, bob),
        running(topics.link, Config(), "bob") as (twin,),
    ):
        for end in (bob, twin):
            await send_until_received(ann, end, Send("bob", TimeoutNow(1)))
        yield ann, bob, twin


async def test_two_processes_with_one_name_cause_no_extra_traffic(autojump_clock):
    """In 0.9, each asked for the frame that was addressed to the other, for ever."""
    topics = Topics()
    async with ann_and_two_bobs(topics) as (ann, bob, twin):
        before = topics.published
        for end in (bob, twin):
            await send_until_received(ann, end, Send("bob", TimeoutNow(2)))

        assert before + 1 == topics.published


async def test_a_process_that_misses_a_chunk_saves_no_snapshot(autojump_clock):
    """The other process of its name acknowledges the chunk, so it is not sent again."""
    topics, data = Topics(), bytes(70_000) + b"lost" + bytes(70_000)
    async with ann_and_two_bobs(topics) as (ann, bob, twin):
        topics.loses = lambda _, receiver, frame: receiver is twin.link and b"lost" in frame
        await ann.link.send_snapshot("bob", InstallSnapshot(3, 1, MARK), MemorySnapshot(data))
        await trio.sleep(1)

        assert [data] == [saved for _, _, saved in bob.mailbox.snapshots]
        assert [] == twin.mailbox.snapshots


class Mosquitto:
    """A real broker on loopback."""

    def __init__(self, program, folder):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        settings = folder / "mosquitto.conf"
        lines = f"listener {self.port} 127.0.0.1", "allow_anonymous true", "set_tcp_nodelay true"
        settings.write_text("\n".join(lines))
        self.command = [program, "-c", settings]

    def start(self):
        self.process = subprocess.Popen(self.command)

    def kill(self):
        self.process.kill()
        self.process.wait()


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    program = shutil.which("mosquitto", path=f"{os.environ['PATH']}{os.pathsep}/usr/sbin")
    if program is None:
        pytest.skip("needs mosquitto")
    broker = Mosquitto(program, tmp_path_factory.mktemp("broker"))
    broker.start()
    yield broker
    broker.kill()


@pytest.fixture
def mqtt_link(broker, monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    mqtt = runpy.run_path(str(EXAMPLES / "mqtt_link.py"))["mqtt"]
    return lambda name: BusLink(name, "test", partial(mqtt, "127.0.0.1", broker.port))


@pytest.mark.long
@each_check
async def test_the_link_works_on_mosquitto(check, mqtt_link):
    """The carrier is that of `examples/mqtt_link.py`."""
    await check(mqtt_link)


@pytest.mark.long
async def test_the_link_closes_although_pahos_thread_ends_first(mqtt_link, monkeypatch):
    """`loop_stop` checks that its thread exists, and then joins it without a lock."""
    paho = pytest.importorskip("paho.mqtt.client")
    loop_stop = paho.Client.loop_stop

    def lose_the_race(client):
        loop_stop(client)
        raise AttributeError("'NoneType' object has no attribute 'join'")

    monkeypatch.setattr(paho.Client, "loop_stop", lose_the_race)

    async with running(mqtt_link, Config(), "ann"):
        pass


@pytest.mark.long
async def test_a_cluster_survives_a_broker_restart(broker, mqtt_link, nursery):
    """The servers connect and subscribe again by themselves."""
    cluster = LinkCluster(mqtt_link, Config(), nursery)
    await cluster.start()
    await cluster.write()

    broker.kill()
    broker.start()

    await cluster.write(1_500_000)
    await cluster.converge("all servers to return")


@pytest.mark.long
async def test_the_mqtt_transport_sends_small_frames_at_once(broker, monkeypatch):
    """Nagle's algorithm made a write four to six times as slow."""
    monkeypatch.syspath_prepend(EXAMPLES)
    mqtt = runpy.run_path(str(EXAMPLES / "mqtt_link.py"))["mqtt"]
    client_type, clients = mqtt.__wrapped__.__globals__["Client"], []
    start = client_type.loop_start

    def note_and_start(client):
        clients.append(client)
        start(client)

    monkeypatch.setattr(client_type, "loop_start", note_and_start)
    async with mqtt("127.0.0.1", broker.port, "ann", lambda _: None):
        assert clients[0].socket().getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.long
def test_the_counter_example_runs_over_mosquitto(broker):
    """This is the command in the guide."""
    command = [sys.executable, str(EXAMPLES / "mqtt_link.py"), "127.0.0.1", str(broker.port)]

    assert "the counter is 3\n" == subprocess.check_output(command, text=True, timeout=60)


def test_the_guide_shows_the_mqtt_transport_that_is_tested():
    """It is the first block of the page."""
    guide = (EXAMPLES.parent / "docs" / "reference" / "transports.md").read_text()
    block = guide.split("```")[1].removeprefix("python")

    assert block in (EXAMPLES / "mqtt_link.py").read_text()
