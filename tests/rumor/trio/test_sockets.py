"""What an agent does with real sockets: errors of datagrams, and the stream that it holds."""

from __future__ import annotations

import errno
import os
import socket
from itertools import cycle

import pytest
import trio

from rumor import open_agent
from rumor._trio import stream_transport


async def test_each_kind_of_send_error_causes_one_warning(monkeypatch, caplog):
    """Repeated errors are only counted."""
    kinds = (errno.ENETUNREACH, errno.EPERM)
    errors = cycle(kinds)

    def fail(*_):
        number = next(errors)
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(socket.socket, "sendto", fail)
    async with open_agent("ann") as ann, open_agent("bob", join=[ann.address]):
        for _ in range(10):
            await ann.broadcast("deploy", b"")
        while ann.statistics().datagrams_unsent < 10:  # noqa: ASYNC110
            await trio.sleep(0.01)

    logged = [vars(one) for one in caplog.records if vars(one).get("event") == "datagram_unsent"]
    assert sorted((one["levelname"], one["error"]) for one in logged if one["agent"] == "ann") == (
        sorted(("WARNING", os.strerror(number)) for number in kinds)
    )


@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
async def test_crash_detection_streams_have_no_keepalives_and_close_on_fork(monkeypatch):
    """Rule 6 of crash detection, at both ends of both streams."""
    sockets, hold = [], stream_transport._wait_for_close

    async def record(stream):
        sockets.append(stream.socket)
        await hold(stream)

    monkeypatch.setattr(stream_transport, "_wait_for_close", record)
    async with open_agent("ann") as ann, open_agent("bob", join=[ann.address]):
        while len(sockets) < 4:  # noqa: ASYNC110
            await trio.sleep(0.01)
        held = [one for one in sockets if one.fileno() >= 0]
        assert not any(one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) for one in held)
        if (child := os.fork()) == 0:
            os._exit(sum(one.fileno() >= 0 for one in held))
        assert await trio.to_thread.run_sync(os.waitpid, child, 0) == (child, 0)
