"""Connections on pairs of sockets: their share of the event loop, and their time limits."""

from __future__ import annotations

from contextlib import ExitStack, closing
from itertools import groupby

import pytest
import trio
from starlette.responses import Response

from catalog._cluster.fairness import TURNS_MAX
from catalog_agent.http.connection import IDLE_SECONDS, Connection, DirectStream

REQUEST = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"


@pytest.fixture
def connect():
    """Returns the socket of a new client, and the function that serves it."""
    with ExitStack() as stack:

        def connect(app):
            near, far = trio.socket.socketpair()

            async def serve():
                with closing(DirectStream(trio.SocketStream(far))) as stream:
                    await Connection(app, stream, {}).run()

            return stack.enter_context(near), serve

        yield connect


@pytest.mark.parametrize(("clients", "pipelined"), [(300, 1), (2, 150)])
async def test_a_flood_of_requests_does_not_starve_other_tasks(connect, clients, pipelined):
    """Few requests are handled between two rounds of the event loop."""
    work = []

    async def app(scope, receive, send):
        work.append("request")
        await Response(b"")(scope, receive, send)

    connections = [connect(app) for _ in range(clients)]
    for client, _ in connections:
        await client.send(REQUEST * pipelined)
    async with trio.open_nursery() as nursery:
        for _, serve in connections:
            nursery.start_soon(serve)
        while work.count("request") < clients * pipelined:
            work.append("round")
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()

    pauses = [len(list(steps)) for kind, steps in groupby(work) if kind == "request"]
    assert max(pauses) <= 4 * TURNS_MAX


async def test_slow_headers_do_not_extend_the_idle_timeout(connect, autojump_clock):
    """A client cannot keep its connection by sending a byte now and then."""
    client, serve = connect(Response(b""))

    async def dribble():
        for byte in REQUEST:
            await client.send(bytes([byte]))
            await trio.sleep(10)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(dribble)
        await serve()
        nursery.cancel_scope.cancel()

    assert trio.current_time() == IDLE_SECONDS


async def test_the_idle_timeout_begins_after_the_response(connect, autojump_clock):
    """A request may take longer than that time."""

    async def app(scope, receive, send):
        await trio.sleep(2.5 * IDLE_SECONDS)
        await Response(b"")(scope, receive, send)

    client, serve = connect(app)
    await client.send(REQUEST)
    await serve()

    assert (await client.recv(100)).startswith(b"HTTP/1.1 200")
    assert trio.current_time() == 3.5 * IDLE_SECONDS
