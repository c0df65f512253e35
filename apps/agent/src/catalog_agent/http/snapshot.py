"""Snapshots of the whole registry: `/v1/snapshot`, in an archive of the same form as Consul's."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from catalog import AccessDisabled, ProtocolError
from catalog.parts import Tokens
from catalog_agent.http.bodies import read_bytes
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Response, read_headers
from catalog_agent.snapshots import archived, restore, save

SNAPSHOT_BYTES_MAX: Final = 256 * 1024 * 1024
"""Size of an uploaded snapshot. It is checked in memory."""
UPLOAD_SECONDS_MAX: Final = 600.0


async def get(call: HttpRequest) -> Response:
    """Return a snapshot."""
    index, data = await save(call.catalog)
    archive = await trio.to_thread.run_sync(archived, index, data)
    return Response(archive, headers=read_headers(index=index), media_type=b"application/x-gzip")


async def put(call: HttpRequest) -> Response:
    """Replace the whole registry with the contents of a snapshot, compressed or not."""
    # Restoring needs more than this read. Check the token before buffering hundreds of MiB.
    with suppress(AccessDisabled):
        await call.catalog.read(Tokens.policies)
    body = await read_bytes(
        call, limit=SNAPSHOT_BYTES_MAX, what="Snapshot", seconds=UPLOAD_SECONDS_MAX
    )
    try:
        await restore(call.catalog, body)
    except ProtocolError as error:
        raise HttpError(400, str(error)) from None
    return Response()
