"""A `bus_link.py` carrier that runs a cluster over MQTT. It needs `pip install paho-mqtt`.

Usage:
    python examples/mqtt_link.py HOST PORT
"""

import socket
import sys
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import trio
from bus_link import Arrived, Publish, count_to_three
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion


@asynccontextmanager
async def mqtt(host: str, port: int, name: str, arrived: Arrived) -> AsyncIterator[Publish]:
    """Give each server a topic. QoS 0 is enough, because Raft retransmits lost messages."""
    client, subscribed = Client(CallbackAPIVersion.VERSION2), threading.Event()

    def subscribe(*_: object) -> None:  # after each reconnection too
        client.subscribe(f"raft/{name}")

    def send_at_once(_client: Client, _data: object, opened: Any) -> None:
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # disable Nagle's algorithm

    client.on_socket_open = send_at_once
    client.on_connect = subscribe
    client.on_subscribe = lambda *_: subscribed.set()
    client.on_message = lambda _client, _data, message: arrived(message.payload)
    client.reconnect_delay_set(1, 1)
    client.connect_async(host, port, keepalive=15)
    client.loop_start()
    try:
        if not await trio.to_thread.run_sync(subscribed.wait, 10, abandon_on_cancel=True):
            raise ConnectionError(f"no MQTT broker at {host}:{port} has accepted {name}")
        yield lambda to, frame: client.publish(f"raft/{to}", frame)
    finally:
        client.disconnect()
        with suppress(AttributeError):  # paho 2.2 raises it if its thread ends during this call
            client.loop_stop()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    trio.run(count_to_three, partial(mqtt, sys.argv[1], int(sys.argv[2])))
