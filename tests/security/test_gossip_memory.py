"""The memory that gossip streams take before they are authenticated."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import trio
from trio.testing import lockstep_stream_pair

from rumor import Keyring, ProtocolError
from rumor._core.messages import Push, Same
from rumor._trio import streams
from rumor._trio.datagrams import sealer_of
from rumor.wire import MAGIC, Wire

KEY = bytes(32)
LARGE = 2 * streams.UNPROVEN_BYTES_MAX


class Port:
    """A member's streams. They have no buffers, so whatever was sent has also been read."""

    def __init__(self, nursery):
        self._nursery, self._unproven = nursery, streams.UnprovenFrames()
        self.options: Any = {"bytes_max": 4 * LARGE, "sealer": sealer_of("ann", Keyring(KEY), "")}
        self.wire, self.buffered = Wire("", "ann"), 0

    def dial(self):
        ours, theirs = lockstep_stream_pair()
        self._nursery.start_soon(self._serve, theirs)
        return ours

    async def _serve(self, stream):
        async with stream:
            with suppress(ProtocolError):
                await streams.serve_request(
                    stream, self.wire, lambda _: Same(), unproven=self._unproven, **self.options
                )

    async def stall(self, proof=b""):
        """Send all but the last byte of a large frame, without a key."""
        stream = self.dial()
        await stream.send_all(MAGIC + streams.SEALED)
        await stream.receive_some()
        with suppress(trio.BrokenResourceError):
            await stream.send_all(proof + (LARGE + 1).to_bytes(4) + bytes(LARGE))
            self.buffered += LARGE


async def test_strangers_share_one_large_buffer_and_delay_no_member(nursery, autojump_clock):
    port = Port(nursery)
    for proof in (b"", bytes(4), (28).to_bytes(4) + bytes(28)) * 5:
        await port.stall(proof)
    assert port.options["bytes_max"] == port.buffered

    request = Push((), wanted=tuple(f"{number:050}" for number in range(LARGE // 50)))
    with trio.fail_after(60):
        reply = await streams.send_request(
            port.dial(), port.wire, request, recipient=None, **port.options
        )
    assert Same() == reply
