"""The format of snapshots.

    HEADER · summary · for each table: its name, its head, its parts, an empty item · an empty item

Each item is a CBOR value after its length in four bytes. So a snapshot is written and read in small
steps, and is never in memory as a whole. Tables are in columns (`quorum.objects.columns`).
Equal stores have equal snapshots, whatever the order of their writes. The logs of changes are left
out: subscribers start again after a restore.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, Generic, Literal, TypeVar

import cbor2
from attrs import evolve, field, frozen

from catalog.errors import ProtocolError
from catalog.rpc.codec import PLAIN, Format, columns_for, dumps, loads, schema_of, unstructure
from catalog.store.content import BaseTable, Content, Contents, Store
from catalog.store.immutable import is_immutable
from catalog.store.table import RowsHead, Table
from catalog.store.versions import active_of, describe, packed, unsupported
from quorum.errors import MachineTooOld
from quorum.objects.active_schema import ActiveSchema, Schemas, needed_by_data, stored_key
from quorum.objects.column_format import column_of, plain_of
from quorum.objects.pydantic_models import values_only
from quorum.objects.translation import Untranslatable
from quorumkit.versions import check_header

T = TypeVar("T")

HEADER: Final = b"catalog/4\n"
"""The beginning of a snapshot, with the version of its format."""
LENGTH_BYTES: Final = 4
ITEM_BYTES_MAX: Final = 512 * 1024 * 1024
"""The size limit of one item. It is enough for a node with half a million instances."""
END: Final = bytes(LENGTH_BYTES)
HEAD_SUFFIX: Final = " (head)"
"""Appended to the name of a table to get the key of the schema of its head."""
OWN_SCHEMA: Final = "own schema"
"""Begins an item that does not fit the recorded schema: `[OWN_SCHEMA, packed schema, column]`."""


class UnsupportedSnapshot(ProtocolError):
    """A snapshot needs another release or other features. All servers give it the same text."""


@frozen
class Summary:
    """The part of a snapshot that belongs to no table."""

    applied: int
    clock: int
    versions: Mapping[str, int]
    """The recorded versions of the features."""
    clock_lead: int = 0
    schemas: bytes = field(default=b"", repr=False)
    """The recorded schemas, in which the tables are written."""


@frozen
class Image:
    """The content of a snapshot, with all tables of the store that read it."""

    summary: Summary
    contents: Contents


class _InColumns(Format):
    """The format of a head or a part of a table."""

    name = "part of a table"

    def __init__(self, kind: Any) -> None:
        self._columns = columns_for(kind, is_immutable=is_immutable(kind))

    def unstructure(self, value: Any) -> Any:
        return self._columns.pack(value, verify=False)

    def structure(self, plain: Any, *, validate: bool) -> Any:  # noqa: ARG002 - it was accepted
        return self._columns.unpack(plain)


class _AsRows(Format):
    """Reads any head or part as lists and dicts."""

    name = _InColumns.name

    def structure(self, plain: Any, *, validate: bool) -> Any:  # noqa: ARG002 - it was accepted
        return plain_of(plain[2] if plain[0] == OWN_SCHEMA else plain)


def types_of(contents: Iterable[Content[Any]]) -> dict[str, Any]:
    """Return the types of the items of these tables, by the keys of their schemas.

    A table's key, indexes and `ttl` decide what commands do. So they are recorded too.
    """
    kinds: dict[str, Any] = {}
    for one in contents:
        head, part = _keys_of(one)
        kinds |= {head: one.head_type, part: one.part_type}
        kinds[stored_key(f"{one.table.name} (key)")] = Literal[one.table.key]
        if one.table.ttl is not None:
            kinds[one.table.ttl_key] = None
        if isinstance(one.table, Table):
            kinds |= dict.fromkeys(map(one.table.index_key, one.table.indexes))
    return kinds


def changed_key(tables: Iterable[BaseTable[Any, Any]], active: ActiveSchema) -> str:
    """Describe the first table whose key differs from the recorded key; empty if there is none."""
    for table in tables:
        if not active.changes(name := stored_key(f"{table.name} (key)")):
            continue
        recorded = cbor2.loads(active.recorded[name].nodes[0].values[0])
        rows = active.recorded[stored_key(table.name)], schema_of(table.row)
        renamed = [{*pair} for one in rows for node in one.nodes for pair in node.former.items()]
        if {recorded, table.key} not in renamed:
            return (
                f"the rows of table {table.name!r} are stored by the key {recorded!r}, and could "
                f"replace each other under {table.key!r}: copy them to a table with another name"
            )
    return ""


def _keys_of(content: Content[Any]) -> tuple[str, str]:
    return stored_key(content.table.name + HEAD_SUFFIX), stored_key(content.table.name)


def snapshot_chunks(
    summary: Summary,
    active: ActiveSchema | None,
    contents: Iterable[Content[Any]],
    *,
    compared: bool = False,
) -> Iterator[bytes]:
    """Return a snapshot in chunks, which are encoded when they are read, in any thread.

    With `compared`, the result serves only to compare replicas, and cannot be restored. It then has
    rows instead of columns, because all releases write rows alike, whatever the order of their
    fields.
    """
    changed = sorted((one for one in contents if one.index), key=lambda one: one.table.name)
    taken = [(one, one.index, *(one.compared() if compared else one.snapshot())) for one in changed]

    def item(value: object, kind: Any) -> bytes:
        data = dumps(value, kind, bytes_max=ITEM_BYTES_MAX, canonical=compared)
        return len(data).to_bytes(LENGTH_BYTES, "big") + data

    def stored(value: object, kind: Any, key: str) -> bytes:
        recorded = active if active is not None and active.changes(key) else None
        if compared:
            with values_only():
                plain = None if value is None else unstructure(value, kind)
            return item(recorded.project(key, plain) if recorded else plain, PLAIN)
        if recorded is not None:
            plain = unstructure(value, kind)
            try:
                return item(column_of(recorded.write(key, plain)), PLAIN)
            except Untranslatable:
                return item([OWN_SCHEMA, packed({key: schema_of(kind)}), column_of(plain)], PLAIN)
        return item(value, _InColumns(kind))

    def chunks() -> Iterator[bytes]:
        yield HEADER + item(evolve(summary, schemas=b"") if compared else summary, Summary)
        for content, index, head, parts in taken:
            head_key, part_key = _keys_of(content)
            yield item((content.table.name, index), tuple[str, int])
            yield stored(head, content.head_type, head_key)
            for part in parts:
                yield stored(part, content.part_type, part_key)
            yield END
        yield END

    return chunks()


class ItemReader(Generic[T]):
    """Splits chunks of any size into items, and sends these to a generator that returns a `T`."""

    def __init__(self, consumer: Generator[None, bytes, T]) -> None:
        self._data = bytearray()
        self._begun = False
        self._result: T | None = None
        self._consumer = consumer
        next(consumer)

    def feed(self, chunk: bytes) -> None:
        """Read the items that a chunk completes.

        Raises:
            ProtocolError: the snapshot is damaged, or this server does not support it.

        """
        data, start = self._data, 0
        data += chunk
        if not self._begun:
            if len(data) < len(HEADER):
                return
            _check_header(bytes(data[: len(HEADER)]))
            self._begun, start = True, len(HEADER)
        while self._result is None and len(data) - start >= LENGTH_BYTES:
            begin = start + LENGTH_BYTES
            length = int.from_bytes(data[start:begin], "big")
            if length > ITEM_BYTES_MAX:
                raise ProtocolError(f"a part of {length} bytes in a snapshot")
            if len(data) - begin < length:
                break
            start = begin + length
            try:
                self._consumer.send(bytes(data[begin:start]))
            except StopIteration as end:
                self._result = end.value
        del data[:start]
        if self._result is not None and data:
            raise ProtocolError("bytes after the end of a snapshot")

    def finish(self) -> T:
        """Return the content; raise `ProtocolError` if the snapshot was not complete."""
        if self._result is None:
            raise ProtocolError("the snapshot ends too early")
        return self._result


def image_reader(
    db: Store, versions: Mapping[str, int], skipped: str = "", cluster: ActiveSchema | None = None
) -> ItemReader[Image]:
    """Return a reader that fills new tables; it does not change the store.

    Args:
        db: the store for which the tables are made.
        versions: the highest versions of features that the snapshot may have.
        skipped: for the restore of a backup, the name of a table whose content is ignored.
        cluster: the schemas that a backup must fit, so that all servers accept it or none.

    """
    return ItemReader(_read_image(db, versions, skipped, cluster))


def _read_image(
    db: Store, versions: Mapping[str, int], skipped: str, cluster: ActiveSchema | None
) -> Generator[None, bytes, Image]:
    """Receive the items one by one, and return the content after the last one."""
    summary = _value((yield), Summary)
    if missing := unsupported(summary.versions, versions):
        raise UnsupportedSnapshot(
            f"the snapshot needs {describe(missing)}: start this server, and all others, with a "
            f"release that has it"
        )
    written = _written_schemas(db, summary, cluster)
    if written and (why := changed_key(db.tables.values(), written)):
        raise UnsupportedSnapshot(why)
    read = partial(_read_item, written, cluster, db.schemas)
    contents = {table: table.create(db, table) for table in db.tables.values()}
    while item := (yield):
        name, index = _value(item, tuple[str, int])
        is_accepted = cluster is not None and stored_key(name) in cluster.recorded
        if name not in db.tables or (cluster and not is_accepted):
            refusal = MachineTooOld if is_accepted else UnsupportedSnapshot
            yield from _skip_empty_table(name, written, refusal)
            continue
        if name == skipped:
            while (yield):
                pass
            continue
        content = contents[db.tables[name]]
        content.index = index
        head_key, part_key = _keys_of(content)
        content.restore_head(read((yield), kind=content.head_type, key=head_key))
        while item := (yield):
            content.restore_part(read(item, kind=content.part_type, key=part_key))
        content.restore_end(summary.applied)
    return Image(summary, contents)


def _skip_empty_table(
    name: str, written: ActiveSchema | None, refusal: type[Exception]
) -> Generator[None, bytes, None]:
    """Receive the items of a table that this release lacks; raise if it has any data."""
    head = written.recorded.get(stored_key(name + HEAD_SUFFIX)) if written else None
    has_data_in_head = head is None or head.encoded != schema_of(RowsHead).encoded
    yield
    if (yield) or has_data_in_head:
        raise refusal(
            f"the snapshot has rows in the table {name!r}, which is not among those of this "
            f"server's features: run a release that has the table, and delete its rows first"
        )


def _written_schemas(
    db: Store, summary: Summary, cluster: ActiveSchema | None
) -> ActiveSchema | None:
    """Return the translation from the schemas of a snapshot to those of its reader."""
    try:
        return active_of(summary.schemas, cluster.recorded if cluster else db.schemas)
    except Exception as error:
        raise ProtocolError("the schemas in the snapshot are damaged") from error


def _read_item(
    written: ActiveSchema | None,
    cluster: ActiveSchema | None,
    own: Schemas,
    item: bytes,
    *,
    kind: Any,
    key: str,
) -> Any:
    """Read a head or a part of a table, by its type and the key of its schema."""
    if item.startswith(cbor2.dumps(OWN_SCHEMA), 1):
        written = active_of(_value(item, PLAIN)[1], cluster.recorded if cluster else own)
    elif not any(one is not None and one.changes(key) for one in (written, cluster)):
        return _value(item, _InColumns(kind))
    plain = _value(item, _AsRows())
    # There are two translations. If the backup does not fit the cluster's schemas, all servers
    # refuse it alike. If it fits them but not this release, other servers may accept it, so this
    # server must stop.
    for step, refusal in ((written, UnsupportedSnapshot), (cluster, MachineTooOld)):
        try:
            plain = plain if step is None else step.read(key, plain)
        except Untranslatable as error:
            raise refusal(needed_by_data(error, f"the table {key[1:]!r}")) from None
    return _value(dumps(plain, PLAIN, bytes_max=ITEM_BYTES_MAX), kind)


def parts_by_table(snapshot: bytes) -> dict[str, list[Any]]:
    """Return the parts of all tables as lists and dicts, for tools that know no features."""

    def read() -> Generator[None, bytes, dict[str, list[Any]]]:
        found: dict[str, list[Any]] = {}
        yield  # the summary
        while item := (yield):
            parts = found[_value(item, tuple[str, int])[0]] = []
            yield  # the head
            while item := (yield):
                parts.append(_value(item, _AsRows()))
        return found

    reader = ItemReader(read())
    reader.feed(snapshot)
    return reader.finish()


def _value(item: bytes, kind: Any) -> Any:
    return loads(item, kind, bytes_max=ITEM_BYTES_MAX)


def _check_header(header: bytes) -> None:
    check_header(header, HEADER, file="the snapshot", error=UnsupportedSnapshot)
    if header != HEADER:
        raise UnsupportedSnapshot(
            f"a snapshot of the catalog starts with {HEADER!r}, this one with {header!r}: another "
            f"program wrote it"
        )
