"""The batteries are bounded in bytes."""

from __future__ import annotations

import dataclasses
import re
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from pathlib import Path
from uuid import UUID, uuid4

import cbor2
import pytest
from attrs import field, frozen
from pydantic import AnyUrl, BaseModel, Field, SecretBytes, SecretStr

from quorum import register_type
from quorum.batteries import Leases, Queue
from quorum.batteries.leases import HISTORY_BYTES_MAX
from quorum.batteries.sizes import size_of
from quorum.objects.conversion import Form

MEGABYTE = b"x" * (1 << 20)


@frozen
class Job:
    """A value with fields."""

    parts: dict[str, list[bytes]]


@dataclass
class Options:
    """A class that only the newer release has."""

    retries: int = 3


@frozen
class NewJob:
    """The same value in a release that has added fields."""

    parts: dict[str, list[bytes]]
    owner: str = "nobody"
    attempts: int = field(factory=int)
    tags: set[str] = field(factory=set)
    options: Options = field(factory=Options)
    regions: list[str] = field(factory=lambda: ["eu", "us"])
    fallback: Options = field(factory=lambda: Options(5))
    key: UUID = field(factory=uuid4)
    steps: list[int] = field(default=(1, 2), converter=list)


def test_two_releases_agree_on_a_size():
    """Otherwise their histories and results would differ. A factory may make any small value."""
    parts = {"a": [b"text"]}
    assert size_of(Job(parts)) == size_of(NewJob(parts))
    for used in ({"owner": "ann"}, {"tags": {"x" * 300}}, {"options": Options(1 << 4000)}):
        assert size_of(Job(parts)) < size_of(NewJob(parts, **used))


def test_two_releases_agree_on_the_size_of_models_and_dataclasses():
    """Their factories are treated like those of attrs."""

    class Old(BaseModel):
        name: str

    class New(Old):
        regions: list[str] = Field(default_factory=lambda: ["eu"])

    @dataclass
    class NewOptions(Options):
        regions: list[str] = dataclasses.field(default_factory=lambda: ["eu"])

    assert size_of([Old(name="a"), Options(4)]) == size_of([New(name="a"), NewOptions(4)])


def test_the_size_includes_all_contents():
    """Text counts in UTF-8."""
    assert 2 << 20 < size_of(Job({"a": [MEGABYTE, MEGABYTE]})) < (2 << 20) + 500
    assert size_of("€" * 100) > 300


class Upload(BaseModel):
    """A model that allows further values."""

    model_config = {"extra": "allow"}
    data: bytes


class Licence(Enum):
    """An enum that is stored as its value."""

    LONG = "x" * 5000


class Blob:
    """A class of the application."""

    def __init__(self, data: bytes) -> None:
        self.data = data


def test_the_size_includes_models_and_registered_types():
    """They are values of `Leases` like any other."""
    register_type(Blob, bytes, lambda blob: blob.data, Blob)
    upload = Upload.model_validate({"data": MEGABYTE, "more": MEGABYTE})
    assert 3 << 20 < size_of([upload, Blob(MEGABYTE)]) < 4 << 20


@pytest.mark.parametrize(
    "value",
    [
        SecretStr("x" * 5000),
        SecretBytes(bytes(5000)),
        AnyUrl("https://a.example/" + "x" * 5000),
        Path("x" * 5000),
        Decimal("1" * 4000),
        Licence.LONG,
        datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=1), "x" * 5000)),
        re.compile("x" * 5000),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_without_parts_counts_with_its_encoding(value):
    """Otherwise a queue would take more of them than a result can hold, and lose them."""
    encoded = len(cbor2.dumps(Form(type(value)).plain(value)))
    assert 1000 < encoded < size_of(value) < encoded + 100


def test_the_history_of_leases_is_bounded_in_bytes():
    """A watcher that is further behind is told so, and one of other keys keeps up."""
    leases, after = Leases[bytes](), 0
    for _ in range(100):
        leases.put("key", MEGABYTE)
        after, found = leases.changes("other", after)
        assert found == []

    assert HISTORY_BYTES_MAX / 2 < size_of(leases.history) <= HISTORY_BYTES_MAX
    assert leases.changes("key", 50) == (50, None)


def test_a_queue_takes_no_more_than_a_result_can_hold():
    """The rest stays in the queue, and a large item is taken alone."""
    queue = Queue[bytes]()
    for item in (MEGABYTE * 6, *[MEGABYTE] * 5):
        queue.put(item)

    assert [len(queue.take(100)) for _ in range(4)] == [1, 3, 2, 0]
