"""The format of snapshots.

Equal registries have equal snapshots, whatever the order of their registrations. So replicas can be
compared by their snapshots. Values that follow from others are left out, and so is the history of
changes: subscribers start again after a snapshot was restored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from attrs import frozen

from catalog.config.autopilot import AutopilotConfigInForce
from catalog.errors import ProtocolError
from catalog.features.acl.values import Policy, Role, Token
from catalog.features.coordinates.values import Coordinate
from catalog.features.history.values import HistoryEvent, RecordAgent, RecordLeader
from catalog.features.kv.values import KeyValue
from catalog.features.queries.values import PreparedQuery
from catalog.features.services.values import CheckState, Instance, Node, Service
from catalog.features.sessions.values import Session
from catalog.rpc.codec import dumps, loads
from catalog.store.sharing import Sharing
from catalog.unchecked import replaced

HEADER: Final = b"catalog/2\n"
"""The beginning of a snapshot, with the version of its format."""
LENGTH_BYTES: Final = 4
PART_BYTES_MAX: Final = 512 * 1024 * 1024
"""Size of one part: a node with half a million instances."""
KEYS_PER_PART: Final = 64
"""They take 32 MiB with the largest values, and usually a few KiB."""
CBOR_ARRAY: Final = 4
"""The major type of an array (RFC 8949 section 3.1)."""


@frozen
class InstanceRow:
    """An instance without the data of its node."""

    service: Service
    checks: tuple[CheckState, ...]
    create_index: int
    modify_index: int


@frozen
class NodeRow:
    """A node with its instances, sorted by service ID."""

    node: Node
    health: CheckState | None
    checks: tuple[CheckState, ...]
    create_index: int
    modify_index: int
    index: int
    instances: tuple[InstanceRow, ...]

    def joined(self) -> tuple[Instance, ...]:
        """Return the instances with the data of their node."""
        return tuple(
            Instance(
                self.node,
                row.service,
                self.health,
                row.checks,
                row.create_index,
                row.modify_index,
                self.checks,
            )
            for row in self.instances
        )


@frozen
class ServicesImage:
    """The content of `ServiceTable`."""

    nodes: tuple[NodeRow, ...]
    indexes: tuple[tuple[str, int], ...]
    index: int
    nodes_index: int
    services_index: int
    extinction_index: int
    node_extinction_index: int
    status_indexes: tuple[int, ...]
    """The index of each status, in the order of `Status`."""


@frozen
class Tombstone:
    """The remains of a deleted key."""

    index: int
    """Index of the deletion."""
    stamp: int
    """Time of the deletion, in ms by the clock of the log."""
    lock_index: int


@frozen
class KeysImage:
    """The content of `KeyTable`."""

    entries: tuple[KeyValue, ...]
    tombstones: tuple[tuple[str, Tombstone], ...]
    """Oldest first."""
    swept_index: int
    swept_lock: int


@frozen
class SessionsImage:
    """The content of `SessionTable`."""

    sessions: tuple[Session, ...]
    index: int
    indexes: tuple[tuple[str, int], ...]
    extinction_index: int


@frozen
class QueriesImage:
    """The content of `QueryTable`."""

    queries: tuple[PreparedQuery, ...]
    index: int


@frozen
class CoordinatesImage:
    """The content of `CoordinateTable`."""

    coordinates: tuple[Coordinate, ...]
    index: int


@frozen
class AccessImage:
    """The content of `AccessTable`."""

    policies: tuple[Policy, ...]
    roles: tuple[Role, ...]
    tokens: tuple[Token, ...]
    index: int
    bootstrap: int


@frozen
class TimelineImage:
    """The content of `Timeline`."""

    events: tuple[HistoryEvent, ...] = ()
    acquired: tuple[HistoryEvent, ...] = ()
    agents: tuple[RecordAgent, ...] = ()
    leader: RecordLeader | None = None
    leader_term: int = 0
    offset_ms: int = 0
    """The time of day minus the stamp, in the leader's term."""
    complete_ms: int = 0


@frozen
class Image:
    """The content of a whole registry."""

    applied: int
    clock: int
    """The stamp of the last entry applied, in ms."""
    services: ServicesImage
    keys: KeysImage
    sessions: SessionsImage
    delays: tuple[tuple[str, int], ...]
    """Lock-delays that are not over: the key, and the end in ms."""
    queries: QueriesImage
    coordinates: CoordinatesImage
    rules: AutopilotConfigInForce | None = None
    """The autopilot's configuration, if an operator has changed it."""
    access: AccessImage | None = None
    """`None` in snapshots of versions without access control."""
    timeline: TimelineImage | None = None

    def chunks(self) -> Iterator[bytes]:
        """Yield the snapshot: the header, then parts with their lengths, the last one empty.

        The first part has everything except for nodes and keys. These follow, with one node or
        `KEYS_PER_PART` keys in a part. The image is immutable, so this can run in any thread.
        """
        services, keys = replaced(self.services, nodes=()), replaced(self.keys, entries=())
        yield HEADER + _part(replaced(self, services=services, keys=keys))
        for node in self.services.nodes:
            yield _part(node)
        entries = self.keys.entries
        for start in range(0, len(entries), KEYS_PER_PART):
            run = entries[start : start + KEYS_PER_PART]
            yield _part(run, tuple[KeyValue, ...])
        yield bytes(LENGTH_BYTES)

    def to_bytes(self) -> bytes:
        """Return the snapshot in one piece."""
        return b"".join(self.chunks())

    @classmethod
    def from_chunks(cls, chunks: Iterable[bytes], sharing: Sharing | None = None) -> Image:
        """Read a snapshot in chunks of any size.

        Raises:
            ProtocolError: it is damaged, or has another format.

        """
        reader = ImageReader(sharing or Sharing())
        for chunk in chunks:
            reader.feed(chunk)
        return reader.finish()

    @classmethod
    def from_bytes(cls, snapshot: bytes) -> Image:
        """Read a snapshot in one piece; see `from_chunks`."""
        return cls.from_chunks((snapshot,))


def _part(value: object, kind: Any = None) -> bytes:
    data = dumps(value, kind, bytes_max=PART_BYTES_MAX)
    return len(data).to_bytes(LENGTH_BYTES, "big") + data


class ImageReader:
    """Reads a snapshot in chunks of any size."""

    def __init__(self, sharing: Sharing) -> None:
        self._sharing = sharing
        self._data = bytearray()
        self._begun = self._ended = False
        self._image: Image | None = None
        self._nodes: list[NodeRow] = []
        self._entries: list[KeyValue] = []

    def feed(self, chunk: bytes) -> None:
        """Read the parts that a chunk completes.

        Raises:
            ProtocolError: the snapshot is damaged, or has another format.

        """
        data = self._data
        data += chunk
        if not self._begun and len(data) < len(HEADER):
            return
        start = self._begin()
        while not self._ended and len(data) - start >= LENGTH_BYTES:
            begin = start + LENGTH_BYTES
            length = int.from_bytes(data[start:begin], "big")
            if length > PART_BYTES_MAX:
                raise ProtocolError(f"a part of {length} bytes in a snapshot; nothing was restored")
            if len(data) - begin < length:
                break
            start = begin + length
            if length:
                self._take(bytes(data[begin:start]))
            self._ended = not length
        del data[:start]
        if self._ended and data:
            raise ProtocolError("bytes after the end of a snapshot; nothing was restored")

    def finish(self) -> Image:
        """Return the content; raise `ProtocolError` if the snapshot was not complete."""
        image = self._image
        if not self._ended:
            raise ProtocolError("the snapshot ends too early; nothing was restored")
        if image is None:
            raise ProtocolError("a snapshot without any content; nothing was restored")
        return replaced(
            image,
            services=replaced(image.services, nodes=tuple(self._nodes)),
            keys=replaced(image.keys, entries=tuple(self._entries)),
        )

    def _begin(self) -> int:
        """Check the header, once; return the position of the next part."""
        if self._begun:
            return 0
        header = bytes(self._data[: len(HEADER)])
        if header != HEADER:
            raise ProtocolError(
                f"a snapshot of the catalog starts with {HEADER!r}, this one with {header!r}; "
                f"nothing was restored: another version or another program wrote it"
            )
        self._begun = True
        return len(HEADER)

    def _take(self, part: bytes) -> None:
        if self._image is None:
            self._image = loads(part, Image, bytes_max=PART_BYTES_MAX)
        # A run of keys is an array, a node a map: the first byte says which.
        elif part[0] >> 5 == CBOR_ARRAY:
            self._entries += loads(part, tuple[KeyValue, ...], bytes_max=PART_BYTES_MAX)
        else:
            row = loads(part, NodeRow, bytes_max=PART_BYTES_MAX)
            instances = tuple(self._shared(row.node.name, one) for one in row.instances)
            self._nodes.append(replaced(row, instances=instances))

    def _shared(self, node: str, row: InstanceRow) -> InstanceRow:
        service, checks = self._sharing.instance(node, row.service, row.checks)
        share = self._sharing.value
        return InstanceRow(service, checks, share(row.create_index), share(row.modify_index))
