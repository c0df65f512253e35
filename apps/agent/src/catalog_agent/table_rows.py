"""The rows of an application's tables as JSON, for a program that does not have their classes."""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator, Mapping, Sequence
from math import isfinite
from typing import Any
from zlib import crc32

import cbor2
import trio

from catalog import BaseCatalog
from catalog.lowlevel import TableListing


async def watch_rows(
    catalog: BaseCatalog, name: str, field: str = "", value: str = ""
) -> AsyncIterator[dict[str, Any]]:
    """Yield the result of `TableListing.rows` with decoded rows, and again after each change."""
    async for rows in catalog.watch(TableListing.rows, name, field, value):
        yield _decode_rows(rows)


async def read_rows(  # noqa: PLR0917
    catalog: BaseCatalog,
    name: str,
    field: str = "",
    value: str = "",
    after: int = 0,
    wait: float = 0,
) -> tuple[list[Any], int]:
    """Return the rows and their checksum, waiting up to `wait` seconds while it equals `after`."""
    rows = await catalog.read_stale(TableListing.rows, name, field, value)
    results = catalog.watch(TableListing.rows, name, field, value)
    with trio.move_on_after(wait):
        while _checksum(rows) == after:
            rows = await anext(results)
    return list(_decode_rows(rows).values()), _checksum(rows)


def _decode_rows(rows: Mapping[str, bytes]) -> dict[str, Any]:
    return {key: for_json(cbor2.loads(row)) for key, row in rows.items()}


def _checksum(rows: Mapping[str, bytes]) -> int:
    return 1 + crc32(b"".join(rows.values()))


def for_json(value: Any) -> Any:
    """Convert CBOR types that JSON lacks: bytes to Base64, and the rest to strings."""
    match value:
        case float() if not isfinite(value):
            return str(value)
        case None | bool() | int() | float() | str():
            return value
        case bytes():
            return base64.b64encode(value).decode()
        case Mapping():
            return {str(for_json(key)): for_json(item) for key, item in value.items()}
        case set() | frozenset():
            return sorted(map(for_json, value), key=str)
        case Sequence():
            return [for_json(item) for item in value]
        case _:
            return str(value)
