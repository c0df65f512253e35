"""Streams of clients that an application hands to a server."""

from __future__ import annotations

from typing import Any

import trio.testing

from quorum.net._client_port import ClientPort


async def test_a_client_that_disconnects_before_its_first_byte_causes_no_warning(caplog):
    """A client dials several servers, and closes the streams of the slower ones."""

    async def serve(*_: Any) -> None:
        raise AssertionError("there is nobody to serve")

    port, (near, far) = ClientPort("n1", None), trio.testing.memory_stream_pair()
    port.serve = serve
    await far.aclose()

    await port.serve_stream(near, is_trusted=True)

    assert not caplog.records
