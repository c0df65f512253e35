"""A transport of the user carries servers and clients: the example `unix_link.py`."""

from __future__ import annotations

import asyncio
import runpy
import socket
import tempfile
from functools import partial
from pathlib import Path

import pytest

import quorum
from quorum import aio, blocking
from quorum.batteries import Counter
from quorum.testing import LINK_CHECKS
from tests.quorum.client.test_client import CONFIG

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="needs Unix sockets")

EXAMPLE = runpy.run_path(str(Path(__file__).parents[3] / "examples" / "unix_link.py"))


@pytest.fixture
def folder():
    """A folder whose path is short enough for a Unix socket."""
    with tempfile.TemporaryDirectory() as folder:
        yield folder


@pytest.mark.long
@pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
async def test_the_example_transport_implements_link(check, folder):
    """Readers copy it."""
    await check(partial(EXAMPLE["UnixLink"], folder))


def test_clients_of_threads_and_of_asyncio_use_the_transport(folder):
    """No name is looked up, and a server that is not there is skipped."""
    servers = ["a:0", "gone:0"]
    dial = partial(EXAMPLE["open_stream"], folder, EXAMPLE["CLIENT"])
    storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(["a"]))
    links = EXAMPLE["UnixLink"](folder, "a")

    async def watch():
        async with aio.connect(servers, open_stream=dial) as client:
            return await anext(client.watch(Counter.get))

    with blocking.open_replica("a", Counter(), storage=storage, links=links, config=CONFIG):
        with blocking.connect(servers, open_stream=dial) as client:
            assert client.do(Counter.add, 2) == 2
        assert asyncio.run(watch()) == 2


async def test_the_repr_of_a_client_names_its_servers_but_not_its_token():
    async with quorum.connect("10.0.0.1:7000") as client:
        part = client.with_token("secret").part(lambda shop: shop.orders)
        assert "<quorum.Client of 10.0.0.1:7000, part orders>" == repr(part)
