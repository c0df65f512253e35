"""Reads all acknowledged writes back, to detect losses."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping

import httpx
import trio

import catalog
from catalog import Catalog

READERS = 32
"""The number of concurrent reads. They share ReadIndex rounds."""
ATTEMPTS_MAX = 5
RETRY_SECONDS = 0.2
HTTP_SECONDS = 60.0


async def count_lost(
    written: Mapping[str, bytes],
    address: str,
    *,
    datacenter: str = "",
) -> int:
    """Return how many keys are missing or have the wrong value.

    Args:
        written: the acknowledged keys with their values.
        address: of the agent to ask.
        datacenter: where they were written, if not where the agent is.

    Raises:
        catalog.QuorumError: a key could not be read, in some attempts.

    """
    todo = iter(written.items())
    lost = 0

    async def read(there: Catalog) -> None:
        nonlocal lost
        for key, value in todo:  # one iterator for all readers: each takes what is next
            found = await _get(there, key)
            lost += found != value  # separate from the await, or `lost` would be read too early

    async with catalog.connect(address, wait=True) as client, trio.open_nursery() as nursery:
        for _ in range(READERS):
            nursery.start_soon(read, client.at(datacenter))
    return lost


async def count_lost_at(written: Mapping[str, bytes], http: str) -> int:
    """Like `count_lost`, in the copy of the server that has this HTTP address.

    A client of `catalog.connect` may ask any server, so its stale reads would not tell.
    """
    async with httpx.AsyncClient(trust_env=False, timeout=HTTP_SECONDS) as client:
        response = await client.get(f"http://{http}/v1/kv/?recurse&stale")
    rows = response.json() if response.is_success else []
    found = {row["Key"]: b64decode(row["Value"] or "") for row in rows}
    return sum(found.get(key) != value for key, value in written.items())


async def _get(there: Catalog, key: str) -> bytes | None:
    for attempt in range(1, ATTEMPTS_MAX + 1):
        try:
            found = await there.get(key)
        except catalog.QuorumError:  # reading twice does no harm
            if attempt == ATTEMPTS_MAX:
                raise
            await trio.sleep(RETRY_SECONDS)
        else:
            return None if found is None else found.value
    raise AssertionError("unreachable: the last attempt returns or raises")
