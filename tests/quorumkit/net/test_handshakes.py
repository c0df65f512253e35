"""A port has a limited number of unfinished handshakes."""

import trio
import trio.testing

from quorumkit._net.handshakes import Handshakes


async def test_the_oldest_handshake_of_the_busiest_host_is_evicted(nursery, autojump_clock):
    """A slow client on another host keeps its slot until it times out."""
    handshakes, ended = Handshakes(3), []

    async def stall(host, number):
        try:
            with handshakes.limited(host, 60):
                await trio.sleep_forever()
        except trio.TooSlowError:
            ended.append(number)

    for number, host in enumerate(["slow", *["busy"] * 4]):
        nursery.start_soon(stall, host, number)
        await trio.sleep(1)
    assert ([1, 2], 3) == (ended, len(handshakes))
    await trio.sleep(60)
    assert ([1, 2, 0, 3, 4], 0) == (ended, len(handshakes))
