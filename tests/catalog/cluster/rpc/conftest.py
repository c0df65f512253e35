"""An agent's port without the agent: it offers the methods of a `Desk`."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._cluster.rpc.serving import Serving
from tests.catalog.cluster.rpc.desk import Desk, serve


@pytest.fixture
async def desk() -> Desk:
    """A fresh desk."""
    return Desk()


@pytest.fixture
async def address(desk, nursery):
    """The address of agent `a` of cluster `c`, which offers that desk."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    handler = partial(serve, Serving(Handshake("c", "a")), desk)
    nursery.start_soon(trio.serve_listeners, handler, [listener])
    return listener.socket.getsockname()


@pytest.fixture
async def connections(nursery) -> Connections:
    """The connections of agent `b` of the same cluster."""
    return Connections(nursery, Handshake("c", "b"))
