"""An agent's port without the agent: it offers the methods of a `SampleApi`."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._cluster.rpc.serving import Serving
from tests.catalog.cluster.rpc.sample_api import SampleApi, serve


@pytest.fixture
async def api() -> SampleApi:
    """A fresh `SampleApi`."""
    return SampleApi()


@pytest.fixture
async def address(api, nursery):
    """The address of agent `a` of cluster `c`, which offers that API."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    handler = partial(serve, Serving(Handshake("c", "a")), api)
    nursery.start_soon(trio.serve_listeners, handler, [listener])
    return listener.socket.getsockname()


@pytest.fixture
async def connections(nursery) -> Connections:
    """The connections of agent `b` of the same cluster."""
    return Connections(nursery, Handshake("c", "b"))
