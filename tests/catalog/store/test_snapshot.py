"""The snapshot's format."""

from __future__ import annotations

import pytest

from catalog import Node, ProtocolError, Service, Status, TtlCheck
from catalog.features.coordinates.table import SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.kv.commands import Acquire, DeleteKey, PutKey
from catalog.features.services import CheckState
from catalog.features.services.commands import (
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetNodeHealth,
)
from catalog.features.sessions.table import CreateSession, DestroySession
from catalog.registry.sessions.values import SessionRecord
from catalog.store.snapshot import parts_by_table
from catalog.store.store import ReplicatedStore
from tests.catalog.stores import FEATURES, Registry, write


@pytest.fixture
def full(registry: Registry) -> Registry:
    """A registry with rows in most tables, a tombstone and a lock-delay."""
    answers = write(
        registry,
        RegisterNode(Node("n1", "10.0.0.1")),
        SetNodeHealth("n1", Status.PASSING),
        RegisterCheck("n1", CheckState("disk", Status.PASSING)),
        RegisterService("n1", Service("web", checks=[TtlCheck(5)])),
        *(CreateSession(SessionRecord(name, "n1")) for name in "st"),
        *(Acquire(name, b"v", name) for name in "st"),
        DestroySession("t"),
        DeleteKey("t"),
        SetCoordinates([Coordinate("n1", (0.0, 1.0))]),
    )
    assert all(answer.ok for answer in answers)
    return registry


@pytest.mark.parametrize("size", [1, 7, 1000, 1_000_000])
def test_a_snapshot_comes_back_however_it_is_cut(full: Registry, size: int) -> None:
    """Chunks come as the disk or the network cut them; instances get their node's data back."""
    data, copy = full.to_bytes(), Registry()
    copy.restore_chunks(data[start : start + size] for start in range(0, len(data), size))()

    assert data == copy.to_bytes()
    assert full.nodes() == copy.nodes()


def test_a_snapshot_does_not_see_later_entries(full: Registry) -> None:
    """It is encoded in another thread, while the store goes on."""
    before, chunks = full.to_bytes(), full.snapshot()
    write(full, DestroySession("s"), PutKey("k", b""), RegisterService("n1", Service("db")))

    assert before == b"".join(chunks)


@pytest.mark.parametrize(
    ("damage", "text"),
    [
        (lambda _: b"", "ends too early"),
        (lambda data: data[:-1], "ends too early"),
        (lambda data: data + b"\0", "bytes after the end"),
        (lambda data: b"catalog/3\n" + data[10:], "use the earlier release"),
        (lambda data: b"catalog/9\n" + data[10:], "use the later release"),
        (lambda data: b"something\n" + data[10:], "another program"),
    ],
    ids=["empty", "torn", "too long", "earlier release", "later release", "foreign"],
)
def test_an_invalid_snapshot_is_refused(full: Registry, damage, text: str) -> None:
    """A snapshot of another format, or a damaged one, is not half read."""
    other = Registry()
    with pytest.raises(ProtocolError, match=text):
        other.restore(damage(full.to_bytes()))

    assert Registry().to_bytes() == other.to_bytes()


def test_a_table_that_the_server_lacks_is_not_dropped(full: Registry) -> None:
    """The snapshot is refused, with the name of the table."""
    with pytest.raises(ProtocolError, match="the table 'coordinates'"):
        ReplicatedStore([one for one in FEATURES if one.name != "coordinates"]).restore(
            full.to_bytes()
        )


def test_tools_read_a_snapshot_without_its_features(full: Registry) -> None:
    """Tables that were never changed are not in it."""
    parts = parts_by_table(full.to_bytes())

    assert ["s"] == [entry["key"] for part in parts["keys"] for entry in part]
    assert "acl-tokens" not in parts
