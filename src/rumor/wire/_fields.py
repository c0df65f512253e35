"""The fields of messages, gossip items, requests and replies, and their validators.

Each message type has a numeric wire tag, a class, and one validator per field. A validator returns
the field's value, or raises :class:`~rumor.ProtocolError`. Nothing is coerced: the string ``"5"``
is not a number, and neither is ``True``.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from math import isfinite
from operator import call
from typing import Any, Final, TypeAlias, TypeVar

from rumor._config import RECORDS_BYTES_CEILING
from rumor._core.messages import (
    ANSWER_BYTES_MAX,
    COORDINATE_DIMENSIONS,
    EVENT_NAME_BYTES_MAX,
    EVENT_PAYLOAD_BYTES_MAX,
    META_BYTES_MAX,
    NAME_BYTES_MAX,
    QUERY_BYTES_MAX,
    RELAYS_MAX,
    Ack,
    Address,
    Alive,
    Compare,
    Coordinate,
    Dead,
    Digest,
    EventCount,
    EventKey,
    Gossip,
    GossipItem,
    Health,
    IHave,
    Join,
    Leave,
    Nack,
    Name,
    Peer,
    Ping,
    PingRequest,
    Push,
    Query,
    QueryAck,
    QueryAnswer,
    QueryRelay,
    RecordGossip,
    Refusal,
    Refused,
    Same,
    StreamAck,
    StreamFailed,
    StreamPing,
    Suspect,
    UserEvent,
    Version,
    is_member_host,
)
from rumor._core.record_set import (
    KEY_BYTES_MAX,
    RecordChange,
    RecordDelta,
    RecordVersion,
)
from rumor._errors import ProtocolError

NATURAL_MAX: Final = 2**53
"""Limit for incarnations and sequence numbers; no correct member reaches it."""

COORDINATE: Final = struct.Struct(f">{COORDINATE_DIMENSIONS + 3}f")
"""Vector, error, adjustment and height in single precision, which is exact to a microsecond."""

T = TypeVar("T")
Check: TypeAlias = Callable[[Any], Any]
Table: TypeAlias = dict[int, tuple[type[Any], tuple[Check, ...]]]


def as_list(value: Any, length: int) -> list[Any]:
    """Return a list of this length, or raise ``ProtocolError``; the items are not checked."""
    if type(value) is not list or len(value) != length:
        raise ProtocolError(f"expected a list of {length}")
    return value


def check_natural(value: Any) -> int:
    """Return a natural number, or raise :class:`~rumor.ProtocolError`."""
    if type(value) is not int or not 0 <= value <= NATURAL_MAX:
        raise ProtocolError("expected a natural number")
    return value


def check_name(value: Any) -> Name:
    """Return a member's name, or raise :class:`~rumor.ProtocolError`."""
    if (
        type(value) is not str
        or not 1 <= len(value) <= NAME_BYTES_MAX
        or not value.isprintable()
        or not (value.isascii() or len(value.encode()) <= NAME_BYTES_MAX)
    ):
        raise ProtocolError(f"expected a name: printable, 1 to {NAME_BYTES_MAX} bytes")
    return value


def _check_accuser(value: Any) -> Name | None:
    return None if value is None else check_name(value)


def _check_meta(value: Any) -> bytes:
    if type(value) is not bytes or len(value) > META_BYTES_MAX:
        raise ProtocolError(f"expected metadata of at most {META_BYTES_MAX} bytes")
    return value


def _check_fingerprint(value: Any) -> bytes:
    if type(value) is not bytes or len(value) != 16:
        raise ProtocolError("expected a fingerprint of 16 bytes")
    return value


def _check_optional_fingerprint(value: Any) -> bytes | None:
    return None if value is None else _check_fingerprint(value)


def _decode_coordinate(value: Any) -> Coordinate | None:
    if value is None:
        return None
    if type(value) is not bytes or len(value) != COORDINATE.size:
        raise ProtocolError(f"expected a coordinate of {COORDINATE.size} bytes")
    *vector, error, adjustment, height = COORDINATE.unpack(value)
    if not all(map(isfinite, (*vector, error, adjustment, height))):
        raise ProtocolError("expected finite coordinates")
    return Coordinate(tuple(vector), error, adjustment, height)


def _decode_health(value: Any) -> Health:
    if type(value) is not int or not 0 <= value <= Health.LEFT:
        raise ProtocolError("expected a health, 0 to 3")
    return Health(value)


def check_address(value: Any) -> Address:
    """Return an IP address and a port, or raise :class:`~rumor.ProtocolError`.

    Host names are refused: they would have to be resolved for each datagram.
    """
    host, port = as_list(value, 2)
    if type(host) is not str or not is_member_host(host):
        raise ProtocolError("expected an IP address")
    if type(port) is not int or not 1 <= port <= 65_535:
        raise ProtocolError("expected a port, 1 to 65535")
    return host, port


def _check_optional_address(value: Any) -> Address | None:
    return None if value is None else check_address(value)


def tuple_of(check: Callable[[Any], T]) -> Callable[[Any], tuple[T, ...]]:
    """Return a check for lists of any length, given the check for their items."""

    def check_all(value: Any) -> tuple[T, ...]:
        if type(value) is not list:
            raise ProtocolError("expected a list")
        return tuple([check(item) for item in value])

    return check_all


def _decode_peer(value: Any) -> Peer:
    peer: Peer = _construct(Peer, _PEER, value)
    if (peer.accuser is None) is (peer.health in (Health.SUSPECT, Health.DEAD)):
        raise ProtocolError("expected an accuser for suspected and dead members only")
    return peer


def _decode_version(value: Any) -> Version:
    version: Version = _construct(
        Version, (check_name, check_natural, _decode_health, check_natural), value
    )
    return version


def gossip_item(value: Any) -> GossipItem:
    """Return a gossip item, or raise ``ProtocolError``."""
    item: GossipItem = build(GOSSIP_ITEMS, value)
    return check_query(item) if isinstance(item, Query) else item


def check_query(query: Query) -> Query:
    """Return a query that fits into a datagram, or raise ``ProtocolError``."""
    if query.size > QUERY_BYTES_MAX:
        raise ProtocolError(
            f"expected a query with filters of at most {QUERY_BYTES_MAX} bytes, not {query.size}"
        )
    return query


def check_event_name(value: Any) -> str:
    """Return a user event's name, or raise :class:`~rumor.ProtocolError`."""
    if type(value) is not str or not 1 <= len(value.encode()) <= EVENT_NAME_BYTES_MAX:
        raise ProtocolError(f"expected an event's name of 1 to {EVENT_NAME_BYTES_MAX} bytes")
    return value


def check_payload(value: Any) -> bytes:
    """Return a user event's payload, or raise :class:`~rumor.ProtocolError`."""
    if type(value) is not bytes:
        raise ProtocolError(f"expected a payload of bytes, not of {type(value).__name__}")
    if len(value) > EVENT_PAYLOAD_BYTES_MAX:
        raise ProtocolError(f"expected a payload of at most {EVENT_PAYLOAD_BYTES_MAX} bytes")
    return value


def _decode_event(value: Any) -> UserEvent:
    item = gossip_item(value)
    if not isinstance(item, UserEvent):
        raise ProtocolError("expected a user event")
    return item


def _decode_event_key(value: Any) -> EventKey:
    clock, origin, series, sequence = as_list(value, 4)
    return (
        check_natural(clock),
        check_name(origin),
        check_natural(series),
        check_natural(sequence),
    )


def _check_bool(value: Any) -> bool:
    if type(value) is not bool:
        raise ProtocolError("expected true or false")
    return value


def _check_relay_count(value: Any) -> int:
    if check_natural(value) > RELAYS_MAX:
        raise ProtocolError(f"expected at most {RELAYS_MAX} relays")
    return int(value)


def check_tag(value: Any) -> tuple[str, str]:
    """Return the key and value of a filter, or raise ``ProtocolError``."""
    key, text = as_list(value, 2)
    if type(key) is not str or type(text) is not str or len(key) + len(text) > META_BYTES_MAX:
        raise ProtocolError(f"expected a tag: two texts of at most {META_BYTES_MAX} bytes together")
    return key, text


def check_answer(value: Any) -> bytes:
    """Return the payload of an answer, or raise :class:`~rumor.ProtocolError`."""
    if type(value) is not bytes or len(value) > ANSWER_BYTES_MAX:
        raise ProtocolError(f"expected an answer of at most {ANSWER_BYTES_MAX} bytes")
    return value


def _decode_query_answer(value: Any) -> QueryAck | QueryAnswer:
    answer: QueryAck | QueryAnswer = build(_ANSWERS, value)
    return answer


def _check_wanted_names(value: Any) -> tuple[Name, ...] | None:
    return None if value is None else tuple_of(check_name)(value)


def _check_seed_checksums(value: Any) -> tuple[int, ...] | None:
    return None if value is None else tuple_of(check_natural)(value)


def _decode_push_pull(value: Any) -> Compare | Push:
    request: Compare | Push = build(_EXCHANGES, value)
    return request


def _decode_refusal(value: Any) -> Refusal:
    if type(value) is not int or not 0 <= value <= max(Refusal):
        raise ProtocolError("expected a reason for a refusal")
    return Refusal(value)


def check_record_key(value: Any) -> str:
    """Return the key of a published record, or raise :class:`~rumor.ProtocolError`."""
    if type(value) is not str or not 1 <= len(value.encode()) <= KEY_BYTES_MAX:
        raise ProtocolError(f"expected a string of 1 to {KEY_BYTES_MAX} bytes as the key")
    return value


def _check_record_value(value: Any) -> bytes | None:
    if value is not None and (type(value) is not bytes or len(value) > RECORDS_BYTES_CEILING):
        raise ProtocolError(f"expected a value of at most {RECORDS_BYTES_CEILING} bytes")
    return value


def _decode_record_entry(value: Any) -> tuple[str, int, bytes | None]:
    key, version, data = as_list(value, 3)
    return check_record_key(key), check_natural(version), _check_record_value(data)


def _decode_optional_counts(value: Any) -> tuple[EventCount, ...] | None:
    return None if value is None else _event_counts(value)


_EVENT_COUNTS: Final[Table] = {
    10: (EventCount, (check_name, check_natural, check_natural, check_natural))
}
_event_counts: Final = tuple_of(lambda value: build(_EVENT_COUNTS, value))

_RECORD_VERSION_FIELDS: Final = (check_name, check_natural, check_natural)
_RECORD_VERSIONS: Final[Table] = {8: (RecordVersion, _RECORD_VERSION_FIELDS)}
_RECORD_DELTAS: Final[Table] = {
    9: (RecordDelta, (*_RECORD_VERSION_FIELDS, check_natural, tuple_of(_decode_record_entry)))
}
_record_versions: Final = tuple_of(lambda value: build(_RECORD_VERSIONS, value))
_record_deltas: Final = tuple_of(lambda value: build(_RECORD_DELTAS, value))

_EVENT: Final = (
    check_natural,
    check_name,
    check_natural,
    check_natural,
    check_event_name,
    check_payload,
)
_PEER: Final = (
    check_name,
    check_address,
    check_natural,
    _decode_health,
    _check_meta,
    _check_accuser,
    check_natural,
)
_PUSH: Final = (
    tuple_of(_decode_peer),
    _check_wanted_names,
    tuple_of(_decode_event),
    tuple_of(_decode_event_key),
    check_natural,
    _record_deltas,
    _record_versions,
    _decode_optional_counts,
)

_QUERY: Final = (
    *_EVENT,
    check_address,
    check_natural,
    _check_bool,
    _check_relay_count,
    tuple_of(check_name),
    tuple_of(check_tag),
)
_ANSWERS: Final[Table] = {
    5: (QueryAck, (check_natural, check_name)),
    6: (QueryAnswer, (check_natural, check_name, check_answer)),
}

MESSAGES: Final[Table] = {
    0: (Ping, (check_natural, check_name, check_name, _check_optional_fingerprint)),
    1: (PingRequest, (check_natural, check_name, check_name, check_address)),
    2: (Ack, (check_natural, check_name, _decode_coordinate, _check_bool)),
    3: (Nack, (check_natural, check_name)),
    4: (Gossip, ()),
    **_ANSWERS,
    7: (QueryRelay, (check_name, _decode_query_answer)),
    8: (RecordGossip, (check_name,)),
    9: (StreamFailed, (check_name, _check_bool)),
}
GOSSIP_ITEMS: Final[Table] = {
    0: (Alive, (check_name, check_address, check_natural, _check_meta, check_natural)),
    1: (Suspect, (check_name, check_natural, check_name)),
    2: (Dead, (check_name, check_natural, check_name)),
    3: (Leave, (check_name, check_natural, _check_optional_address)),
    4: (UserEvent, _EVENT),
    5: (Query, _QUERY),
    6: (IHave, (check_natural, check_name, check_natural, check_natural)),
    7: (RecordChange, (*_RECORD_VERSION_FIELDS, check_record_key, _check_record_value)),
    **_RECORD_VERSIONS,
    **_EVENT_COUNTS,
}
_EXCHANGES: Final[Table] = {
    0: (Compare, (_check_fingerprint,)),
    1: (Push, _PUSH),
}
REQUESTS: Final[Table] = {
    **_EXCHANGES,
    2: (StreamPing, (check_name,)),
    3: (Join, (check_name, check_natural, _decode_push_pull, _check_seed_checksums)),
}
REPLIES: Final[Table] = {
    0: (Same, ()),
    1: (Push, _PUSH),
    2: (Digest, (tuple_of(_decode_version), _event_counts, check_natural, _record_versions)),
    3: (StreamAck, (check_name,)),
    4: (Refused, (_decode_refusal,)),
}
KINDS: Final[dict[type[Any], int]] = {
    cls: kind
    for table in (MESSAGES, GOSSIP_ITEMS, REQUESTS, REPLIES, _RECORD_DELTAS)
    for kind, (cls, _) in table.items()
}


def build(table: Table, value: Any) -> Any:
    """Return an item of one of the table's kinds, or raise ``ProtocolError``."""
    if type(value) is not list or not value or type(value[0]) is not int:
        raise ProtocolError("expected a kind and its fields")
    if value[0] not in table:
        raise ProtocolError(f"unknown kind {value[0]}")
    cls, checks = table[value[0]]
    return _construct(cls, checks, value[1:])


def _construct(cls: type[Any], checks: tuple[Check, ...], values: Any) -> Any:
    return cls(*map(call, checks, as_list(values, len(checks))))
