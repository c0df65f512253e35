"""Describes the content of a database, for the comparison of replicas.

A table is a multiset of rows: an ORM may insert equal rows in another order on each server. The
indexes of virtual tables are left out, because their layout depends on the size of transactions. So
are the comments in definitions, where a tracer may write the ID of its trace.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager
from hashlib import blake2b
from typing import Any, Final

import cbor2

from quorum.sqlite.connection import Reader, quoted
from quorum.sqlite.files import TABLES
from quorum.sqlite.rules import without_comments

CHUNK_ROWS: Final = 16
"""Rows that are in memory at once, and after which the digest can be cancelled."""

_LOCAL: Final = re.compile(r"quorum_state|sqlite_schema|sqlite_stat\d|_litestream_(seq|lock)")
"""Tables that no command writes. Litestream adds its own to the file that it backs up."""

_INDEX_SUFFIXES: Final = (
    *("_data", "_idx", "_segments", "_segdir", "_stat"),  # of the full-text search
    *("_node", "_parent", "_rowid"),  # of R-trees
)
_RTREE: Final = re.compile(r"(?i)using(rtree|geopoly)")

_STORED_COLUMNS: Final = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden IN (0, 3)"
"""Leaves out the virtual columns, whose expressions may fail for some rows."""


def content(reader: Reader, opened: AbstractContextManager[Any]) -> Iterator[bytes]:
    """Yield the definitions, and the sum of each table's hashed rows; then close `opened`."""
    with opened:
        reader.row_factory = None
        reader.text_factory = lambda text: text.decode(errors="backslashreplace")
        rows = reader.execute("SELECT name, sql FROM sqlite_schema ORDER BY name, type")
        definitions = [(name, _plain(sql)) for name, sql in rows if not _LOCAL.fullmatch(name)]
        rtrees = {name for name, sql in definitions if _RTREE.search(sql)}
        tables = reader.run(TABLES)
        yield cbor2.dumps(definitions)
        reader.text_factory = bytes  # SQLite allows text that is not UTF-8
        for name, kind in tables:
            # Any other virtual table may be unreadable; its shadow tables have its content.
            is_skipped = kind == "virtual" and name not in rtrees
            is_index = kind == "shadow" and name.endswith(_INDEX_SUFFIXES)
            if not (is_skipped or is_index or _LOCAL.fullmatch(name)):
                yield from _table(reader, name)


def _plain(sql: str | None) -> str:
    """Return a definition without comments, and without the spaces that these leave."""
    return "".join(without_comments(sql or "").split())


def _table(reader: Reader, name: str) -> Iterator[bytes]:
    columns = ", ".join(quoted(column) for (column,) in reader.run(_STORED_COLUMNS, name))
    total, cursor = 0, reader.execute(f"SELECT {columns} FROM {quoted(name)}")  # noqa: S608
    while rows := cursor.fetchmany(CHUNK_ROWS):
        hashes = (blake2b(cbor2.dumps(row), digest_size=16).digest() for row in rows)
        total += sum(map(int.from_bytes, hashes))
        yield b""
    yield cbor2.dumps((name, total))
