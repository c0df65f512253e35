"""The programs of `test_gossip.py`: a member, and a proxy in front of its port."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import struct
import sys
import time
from contextlib import suppress
from unittest.mock import patch

import trio

import rumor

PORT, HIDDEN_PORT = 7946, 8000


async def member(name, ip, *options):
    """Print all events. Unless it is `impatient`, only crash detection can report a failure."""
    if "streamless" in options:  # it neither monitors nor is monitored
        patch("rumor._core.crashes.monitor_successor", lambda _: None).start()
    async with (
        rumor.open_agent(
            name,
            cluster="shop",
            bind=(ip, HIDDEN_PORT if "hidden" in options else PORT),
            advertise=(ip, PORT),
            join=[] if "unseeded" in options else [("10.9.0.1", PORT)],
            config=rumor.Config(
                suspicion_multiplier=4 if "impatient" in options else 1000,
                crash_detection="streamless" not in options,
            ),
        ) as agent,
        agent.subscribe() as events,
    ):
        signal.signal(signal.SIGUSR1, lambda *_: _fork(os.fork))
        signal.signal(signal.SIGUSR2, lambda *_: _fork(ctypes.PyDLL(None).fork))
        async for event in events:
            if hasattr(event, "member"):
                sys.stdout.write(f"{type(event).__name__} {event.member.name}\n")


def _fork(fork):
    if fork() == 0:
        os.write(1, b"forked\n")
        time.sleep(1000)
        os._exit(0)


async def tcp_proxy(ip):
    """Forward streams. SIGUSR1 resets the open ones."""
    open_streams = {}

    async def copy(source, sink, scope):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await sink.send_all(data)
        scope.cancel()

    async def forward(near):
        with suppress(OSError):
            async with (
                await trio.open_tcp_stream(ip, HIDDEN_PORT) as far,
                trio.open_nursery() as both,
            ):
                open_streams[near] = both.cancel_scope
                both.start_soon(copy, near, far, both.cancel_scope)
                both.start_soon(copy, far, near, both.cancel_scope)
            del open_streams[near]

    with trio.open_signal_receiver(signal.SIGUSR1) as signals:
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_tcp, forward, PORT)
            sys.stdout.write("forwarding\n")
            async for _ in signals:
                for stream, scope in open_streams.items():
                    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    scope.cancel()


if __name__ == "__main__":
    trio.run(globals()[sys.argv[1]], *sys.argv[2:])
