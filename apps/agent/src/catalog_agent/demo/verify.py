"""Reads all acknowledged writes back, to detect losses."""

from __future__ import annotations

from collections.abc import Mapping

import trio

import catalog
from catalog import Catalog, Consistency

READERS = 32
"""The number of concurrent reads. They share ReadIndex rounds."""
ATTEMPTS_MAX = 5
RETRY_SECONDS = 0.2


async def count_lost(
    written: Mapping[str, bytes],
    address: str,
    consistency: Consistency = Consistency.DEFAULT,
    *,
    datacenter: str = "",
) -> int:
    """Return how many keys are missing or have another value than was written.

    Args:
        written: the acknowledged keys with their values.
        address: of the agent to ask.
        consistency: `STALE` reads what a server has itself.
        datacenter: where they were written, if not where the agent is.

    Raises:
        catalog.CatalogError: a key could not be read, in some attempts.

    """
    todo = iter(written.items())
    lost = 0

    async def read(there: Catalog) -> None:
        nonlocal lost
        for key, value in todo:  # one iterator for all readers: each takes what is next
            found = await _get(there, key, consistency)
            lost += found != value  # separate from the await, or `lost` would be read too early

    async with catalog.connect(address, wait=True) as client, trio.open_nursery() as nursery:
        for _ in range(READERS):
            nursery.start_soon(read, client.at(datacenter))
    return lost


async def _get(there: Catalog, key: str, consistency: Consistency) -> bytes | None:
    for attempt in range(1, ATTEMPTS_MAX + 1):
        try:
            found = await there.get(key, consistency=consistency)
        except catalog.CatalogError:  # reading twice does no harm
            if attempt == ATTEMPTS_MAX:
                raise
            await trio.sleep(RETRY_SECONDS)
        else:
            return None if found is None else found.value
    raise AssertionError("unreachable: the last attempt returns or raises")
