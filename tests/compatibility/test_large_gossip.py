"""Members of both releases exchange gossip requests that are too large for a stranger."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.compatibility.releases import NEW

COMMON = """
import sys, trio, rumor
from rumor._core.messages import Push
from rumor._trio.datagrams import sealer_of
from rumor._trio.streams import send_request
from rumor.wire import Wire
keyring = rumor.Keyring(bytes(32))
"""
RECEIVER = """
async def main():
    async with rumor.open_agent("ann", keyring=keyring, cluster="shop") as agent:
        print(agent.address[1], flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)
trio.run(main)
"""
SENDER = """
async def ask():
    request = Push((), wanted=("ann", *(f"{number:0100}" for number in range(3000))))
    options = {"recipient": None, "bytes_max": 1 << 20, "sealer": sealer_of("bob", keyring, "shop")}
    async with await trio.open_tcp_stream("127.0.0.1", int(sys.argv[1])) as stream:
        print((await send_request(stream, Wire("shop", "bob"), request, **options)).peers[0].name)
async def main():
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(ask)
trio.run(main)
"""


@pytest.mark.long
@pytest.mark.parametrize("is_sender_old", [True, False])
def test_concurrent_requests_of_over_256_kib_are_answered(old, is_sender_old):
    sender, receiver = (old, NEW) if is_sender_old else (NEW, old)
    line, pipe = [sys.executable, "-c", COMMON + RECEIVER], subprocess.PIPE
    with subprocess.Popen(
        line, env=receiver.environment, stdin=pipe, stdout=pipe, text=True
    ) as ann:
        line = [sys.executable, "-c", COMMON + SENDER, ann.stdout.readline()]
        assert [b"ann"] * 3 == subprocess.check_output(line, env=sender.environment).split()
