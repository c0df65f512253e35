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

    logged = [
        vars(record) for record in caplog.records if vars(record).get("event") == "datagram_unsent"
    ]
    assert sorted(
        (record["levelname"], record["error"]) for record in logged if record["agent"] == "ann"
    ) == (sorted(("WARNING", os.strerror(number)) for number in kinds))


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
        held = [sock for sock in sockets if sock.fileno() >= 0]
        assert not any(sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) for sock in held)
        if (child := os.fork()) == 0:
            os._exit(sum(sock.fileno() >= 0 for sock in held))
        assert await trio.to_thread.run_sync(os.waitpid, child, 0) == (child, 0)
