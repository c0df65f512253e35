"""`catalog kv get | put | delete | list | export | import`."""

from __future__ import annotations

import json
import sys
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Any

from cyclopts import App

import catalog
from catalog import KeyValue
from catalog.limits import VALUE_BYTES_MAX
from catalog.parts import Keys, PutKey
from catalog_agent.cli import plain
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import Table, print_json
from catalog_agent.cli.parameters import Index, Input, Name, Stale, at_most_one, consistency
from catalog_agent.exit_status import USAGE, Failure
from quorumkit import reason_of

IMPORT_KEYS_MAX = 64
"""Keys that are imported in one transaction."""
IMPORT_BYTES_MAX = VALUE_BYTES_MAX
"""Size of the values in one transaction, so that it fits into one log entry."""
DETAILS = ("key", "bytes", "flags", "created", "modified", "locks", "session")

kv = App(name="kv", help="Read and write keys.")


@kv.command
async def get(
    key: str,
    /,
    *,
    recurse: bool = False,
    detailed: bool = False,
    base64: bool = False,
    stale: Stale = False,
    via: Anywhere = ANYWHERE,
) -> None:
    """Print the value of a key.

    Args:
        recurse: Print all keys that begin with KEY, with their values.
        detailed: Print flags, indexes and the lock holder.
        base64: Print values as base64.

    """
    async with via.connect(filtered=recurse) as client:
        if recurse:
            items = await client.items(key, consistency=consistency(stale=stale))
            lines = [f"{entry.key}:{_text(entry.value, base64=base64)}" for entry in items]
            via.show(
                list(map(plain.key_value, items)), *([_details(*items)] if detailed else lines)
            )
            return
        found = await client.get(key, consistency=consistency(stale=stale))
    if found is None:
        raise Failure(f"there is no key {key!r}")
    if via.json or detailed or base64:
        text = _details(found) if detailed else _text(found.value, base64=True)
        via.show(plain.key_value(found), text)
    else:  # the raw bytes, followed by a newline on a terminal
        sys.stdout.buffer.write(found.value + (b"\n" if sys.stdout.isatty() else b""))
        sys.stdout.buffer.flush()


@kv.command(name="list")
async def list_keys(
    prefix: str = "", /, *, separator: str = "", stale: Stale = False, via: Anywhere = ANYWHERE
) -> None:
    """List the keys that begin with a prefix.

    Args:
        separator: List keys only up to this separator, such as /.

    """
    options = catalog.ReadOptions(consistency(stale=stale))
    async with via.connect(filtered=True) as client:
        found = (await client.query(options, Keys.names, prefix, separator)).value
    via.show(list(found), *found)


@kv.command
async def put(
    key: str,
    value: Input,
    /,
    *,
    base64: bool = False,
    flags: Index = 0,
    cas: Index | None = None,
    acquire: Name | None = None,
    release: Name | None = None,
    via: Anywhere = ANYWHERE,
) -> None:
    """Write a key.

    Args:
        value: The value. Use '@FILE' to read it from a file, or '-' for standard input.
        base64: Decode the value from base64.
        flags: A number that is stored with the value.
        cas: Write only if the key was last modified at this index, or with 0, if it does not exist.
        acquire: Write with this session, and lock the key.
        release: Write with this session, and unlock the key.

    """
    at_most_one(cas=cas, acquire=acquire, release=release)
    content = _content(value, base64=base64)
    PutKey(key, content, flags=flags, cas=cas)  # it refuses what the servers would refuse
    async with via.connect() as client:
        if acquire:
            index = (await client.do(Keys.acquire, key, content, acquire, flags)).modify_index
        elif release:
            index = await client.release(key, release, content, flags=flags)
        else:
            index = await client.put(key, content, flags=flags, cas=cas)
    via.show({"key": key, "index": index}, f"{key} written at index {index}")


@kv.command
async def delete(
    key: str, /, *, recurse: bool = False, cas: Index | None = None, via: Anywhere = ANYWHERE
) -> None:
    """Delete a key; a missing key is not an error.

    Args:
        recurse: Delete all keys that begin with KEY.
        cas: Delete only if the key was last modified at this index.

    """
    at_most_one(cas=cas, recurse=recurse)
    async with via.connect() as client:
        index = await client.delete(key, cas=cas, recurse=recurse)
    text = f"{key}{'...' if recurse else ''} deleted at index {index}"
    via.show({"key": key, "index": index}, text)


@kv.command
async def export(prefix: str = "", /, *, stale: Stale = False, via: Anywhere = ANYWHERE) -> None:
    """Print keys with their values as JSON, for `kv import`."""
    async with via.connect(filtered=True) as client:
        items = await client.items(prefix, consistency=consistency(stale=stale))
    print_json(
        [
            {"key": entry.key, "flags": entry.flags, "value": _text(entry.value, base64=True)}
            for entry in items
        ]
    )


@kv.command(name="import")
async def import_keys(file: Input, /, *, via: Anywhere = ANYWHERE) -> None:
    """Import keys from `catalog kv export` or `consul kv export`.

    Args:
        file: The file to import, or '-' for standard input.

    """
    entries = _parse_export(file)
    written = 0
    async with via.connect() as client:
        for some in _batches(entries):
            try:
                await client.transact(some)
            except catalog.QuorumError as error:
                raise Failure(
                    f"{written} of {len(entries)} keys were written, then: {reason_of(error)}; it "
                    f"does no harm to import them all again"
                ) from None
            written += len(some)
    via.show({"written": written}, f"{written} keys written")


def _details(*items: KeyValue) -> Table:
    def row(entry: KeyValue) -> tuple[object, ...]:
        indexes = (entry.create_index, entry.modify_index, entry.lock_index)
        return (entry.key, len(entry.value), entry.flags, *indexes, entry.session or "-")

    return Table(DETAILS, [row(entry) for entry in items])


def _text(value: bytes, *, base64: bool) -> str:
    return b64encode(value).decode() if base64 else value.decode(errors="backslashreplace")


def _content(value: str, *, base64: bool) -> bytes:
    """Return the value to write."""
    if value == "-" or value.startswith("@"):
        data = _read(value.removeprefix("@"))
    else:
        data = value.encode(errors="surrogateescape")  # an argument need not be UTF-8
    if not base64:
        return data
    try:
        return b64decode(b"".join(data.split()), validate=True)
    except ValueError:
        raise Failure("with --base64 the value must be base64", USAGE) from None


def _read(file: str) -> bytes:
    try:
        return sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    except OSError as error:
        raise Failure(f"{file} cannot be read: {error.strerror}", USAGE) from None


def _parse_export(file: str) -> list[PutKey]:
    """Return the keys that a file of `export` holds."""
    data = _read(file)
    try:
        found: list[dict[str, Any]] = json.loads(data)
        return [
            PutKey(
                entry["key"], b64decode(entry["value"], validate=True), flags=entry.get("flags", 0)
            )
            for entry in found
        ]
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise Failure(
            f"{file} is not what `catalog kv export` prints ({error!r:.100})",
            USAGE,
        ) from None


def _batches(entries: list[PutKey]) -> list[list[PutKey]]:
    """Cut a list so that each part fits into one log entry."""
    portions: list[list[PutKey]] = []
    size = 0
    for entry in entries:
        size += len(entry.value)
        if not portions or len(portions[-1]) == IMPORT_KEYS_MAX or size > IMPORT_BYTES_MAX:
            portions.append([])
            size = len(entry.value)
        portions[-1].append(entry)
    return portions
