"""The memory that streams take before they are authenticated."""

from __future__ import annotations

import tracemalloc
from contextlib import AsyncExitStack, suppress
from typing import Any

import pytest
import trio
from attrs import evolve
from trio.testing import lockstep_stream_pair

from catalog import AgentConfig, open_catalog
from catalog._cluster.rpc import handshake
from quorumkit._net.addresses import parse_address
from quorumkit._tls.secret import new_secret
from rumor import Config, Keyring, ProtocolError
from rumor._core.messages import Push, Same
from rumor._trio import streams
from rumor._trio.datagrams import sealer_of
from rumor.wire import MAGIC, Wire

KEY = bytes(32)
LARGE = 2 * streams.UNPROVEN_BYTES_MAX


class Port:
    """A member's streams. They have no buffers, so whatever was sent has also been read."""

    def __init__(self, nursery):
        self._nursery = nursery
        self.options: Any = {"bytes_max": 4 * LARGE, "sealer": sealer_of("ann", Keyring(KEY), "")}
        self.wire, self.buffered = Wire("", "ann"), 0

    def dial(self):
        ours, theirs = lockstep_stream_pair()
        self._nursery.start_soon(self._serve, theirs)
        return ours

    async def _serve(self, stream):
        async with stream:
            with suppress(ProtocolError):
                await streams.serve_request(stream, self.wire, lambda _: Same(), **self.options)

    async def stall(self, proof=b""):
        """Send all but the last byte of a large frame, without a key."""
        stream = self.dial()
        await stream.send_all(MAGIC + streams.SEALED)
        await stream.receive_some()
        with suppress(trio.BrokenResourceError):
            await stream.send_all(proof + (LARGE + 1).to_bytes(4) + bytes(LARGE))
            self.buffered += LARGE


async def test_strangers_get_no_large_buffer_and_delay_no_member(nursery, autojump_clock):
    port = Port(nursery)
    for proof in (b"", bytes(4), (28).to_bytes(4) + bytes(28)) * 5:
        await port.stall(proof)
    assert 0 == port.buffered

    request = Push((), wanted=tuple(f"{number:050}" for number in range(LARGE // 50)))
    with trio.fail_after(60):
        reply = await streams.send_request(
            port.dial(), port.wire, request, recipient=None, **port.options
        )
    assert Same() == reply


@pytest.mark.parametrize("magic", [MAGIC + streams.SEALED, handshake.MAGIC], ids=["gossip", "rpc"])
@pytest.mark.parametrize("port", ["address", "address_wan"])
async def test_strangers_occupy_little_memory_at_an_agents_ports(port, magic):
    """Each of them sends all but the last byte of the largest frame that gossip accepts."""
    frame_bytes = Config().tuning.stream_bytes_max
    data = magic + frame_bytes.to_bytes(4) + bytes(frame_bytes - 1)
    config = evolve(
        AgentConfig.dev(bind="127.0.0.1:0"), bind_wan="127.0.0.1:0", secret=new_secret()
    )
    async with open_catalog(config) as agent, AsyncExitStack() as stack:
        await agent.wait_leader()
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        for _ in range(5):
            stream = await trio.open_tcp_stream(*parse_address(getattr(agent, port)))
            stack.push_async_exit(stream)
            with suppress(trio.BrokenResourceError):
                await stream.send_all(data)
        _, peak = tracemalloc.get_traced_memory()
    assert peak < 2 * frame_bytes
