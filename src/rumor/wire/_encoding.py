"""The representation of messages, gossip items, requests and replies as lists for CBOR."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntEnum
from operator import attrgetter
from types import NoneType
from typing import Any, Final

import attrs

from rumor._core.messages import (
    Coordinate,
    Dead,
    Gossip,
    GossipItem,
    IHave,
    Leave,
    Message,
    Nack,
    Peer,
    Ping,
    Reply,
    Request,
    Suspect,
    UserEvent,
    Version,
)
from rumor._core.record_set import RecordChange, RecordVersion
from rumor.wire._fields import COORDINATE, KINDS


def encoded_fields(item: GossipItem | Message | Request | Reply) -> list[Any]:
    """Return the list that represents an item in CBOR: its kind and its fields."""
    cls = type(item)
    values = _GETTERS[cls](item)
    if cls not in _PLAIN:
        values = map(_encodable, values)
    return [KINDS[cls], *values]


def _getter(cls: type[Any]) -> Callable[[Any], Iterable[Any]]:
    """Return a function that returns the values of all fields."""
    names = [attribute.name for attribute in attrs.fields(cls)]
    if len(names) > 1:
        return attrgetter(*names)
    return lambda item: [getattr(item, name) for name in names]


_GETTERS: Final = {cls: _getter(cls) for cls in (*KINDS, Peer, Version)}
_PLAIN: Final = frozenset(
    {Ping, Nack, Gossip, Suspect, Dead, Leave, UserEvent, IHave, RecordChange, RecordVersion}
)
"""Classes whose fields CBOR can represent as they are. They are encoded most often."""


def _encodable(value: Any) -> Any:
    """Return the representation of a field in CBOR: lists, numbers, strings, bytes and null."""
    if type(value) in (int, str, bytes, bool, NoneType):
        return value
    if isinstance(value, tuple):
        return [_encodable(item) for item in value]
    if isinstance(value, IntEnum):
        return int(value)
    if isinstance(value, Coordinate):
        return COORDINATE.pack(*value.vector, value.error, value.adjustment, value.height)
    if isinstance(value, Peer | Version):
        return [_encodable(part) for part in _GETTERS[type(value)](value)]
    return encoded_fields(value)
