"""Sends a lookup result as a delta from the previous result on the same connection.

Both ends keep the last instances of each lookup in a numbered *slot*. The agent decides which slots
exist, and the caller applies every `DELTA` in order, even if it has abandoned that call. A new
connection begins with full results. The body of the frame is

    [the reply without instances, slot, spans, the new instances, the slots that end]

Permissions are applied before this, and spans reveal nothing (`quorumkit._deltas`).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import cache
from itertools import count
from typing import Any, Final, NamedTuple, get_type_hints

import quorum
from catalog._calls.instance_codec import decode_instances, encode_instances
from catalog._cluster.rpc import codec
from catalog._cluster.rpc.offers import AgentCall
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import Reply
from catalog._registry.services.values import Instance, View
from catalog.errors import ProtocolError
from quorumkit._deltas import Span, apply_spans, new_items, spans_between
from quorumkit._net.strict_cbor import load_message

INSTANCES_MAX: Final = 200_000
"""The limit on instances in a connection's slots. Above it, the least recently used are evicted."""
SLOT_INSTANCES: Final = 10
"""The overhead of each slot, counted in instances."""
REPLY_BYTES: Final = 1024
PART_HEADER_BYTES: Final = 5
"""The room in a frame for the reply without its instances, and for the length of each instance."""


class _Slot(NamedTuple):
    number: int
    instances: tuple[Instance, ...] = ()
    parts: list[bytes] = []  # noqa: RUF012 - it never changes
    """The encoding of each instance."""

    @property
    def size(self) -> int:
        return SLOT_INSTANCES + len(self.instances)


class _Delta(NamedTuple):
    base: list[bytes]
    """The encodings of the old instances. This reference keeps their `id` unique."""
    parts: list[bytes]
    envelope: Any
    """The reply without instances."""
    spans: Sequence[Span]
    new_parts: Sequence[bytes]


class SentLookups:
    """The agent's side of a connection, which encodes lookup results as deltas."""

    def __init__(self) -> None:
        self._slots: dict[Hashable, _Slot] = {}
        self._numbers = count()
        self._size = 0

    def encode(
        self, call: AgentCall, reply: Reply[View], deltas: dict[Hashable, _Delta] | None = None
    ) -> bytes | None:
        """Return the body of a lookup's frame, which must be sent next; raise if too large.

        The connections that send the same `reply` may share its `deltas`, which are keyed by base.
        """
        if not _is_lookup(call.offer.method):
            return None
        view = reply.value
        arguments = call.arguments
        selection = bool(arguments.get("healthy")), arguments.get("tag")
        key = call.token, call.datacenter, view.name, selection
        old = self._slots.get(key) or _Slot(next(self._numbers))
        deltas = {} if deltas is None else deltas
        if (delta := deltas.get(id(old.parts))) is None:
            delta = deltas[id(old.parts)] = _delta_between(old, reply)
        new = _Slot(old.number, view.instances, delta.parts)
        ended = self._slots_to_evict(key, new.size - (old.size if key in self._slots else 0))
        numbers = [self._slots[ended_key].number for ended_key in ended]
        fields = [delta.envelope, new.number, delta.spans, delta.new_parts, numbers]
        body = codec.dumps(fields, codec.RESULT_BYTES_MAX)
        for ended_key in (*ended, key):  # only now, because the caller must get the same changes
            self._size -= self._slots.pop(ended_key).size if ended_key in self._slots else 0
        self._slots[key] = new
        self._size = self._size + new.size
        return body

    def _slots_to_evict(self, protected_key: Hashable, growth: int) -> list[Hashable]:
        """Return the keys of the slots to evict."""
        excess = self._size + growth - INSTANCES_MAX
        keys = []
        for key, slot in self._slots.items():
            if excess <= 0:
                break
            if key != protected_key:
                keys.append(key)
                excess -= slot.size
        return keys


def _delta_between(old: _Slot, reply: Reply[View]) -> _Delta:
    view = reply.value
    if view.instances is old.instances:
        parts = old.parts
        spans = [(0, len(old.parts))]
    else:
        parts = encode_instances(view.name, view.instances, (old.instances, old.parts))
        _check_whole_size(view.name, parts)
        spans = spans_between(old.parts, parts)
    envelope = _serializer().plain(_with_instances(reply, ()))
    return _Delta(old.parts, parts, envelope, spans, new_items(spans, parts))


def _check_whole_size(name: str, parts: list[bytes]) -> None:
    """Refuse a result when it outgrows a frame, and not only when a reconnect needs all of it."""
    size = REPLY_BYTES + sum(map(len, parts)) + PART_HEADER_BYTES * len(parts)
    if size > codec.RESULT_BYTES_MAX:
        raise ProtocolError(
            f"the instances of {name!r} have {size} bytes; the limit is {codec.RESULT_BYTES_MAX}: "
            f"split the service, or shorten its metadata"
        )


class ReceivedLookups:
    """The caller's side of a connection, which rebuilds lookup results from deltas."""

    def __init__(self) -> None:
        self._slots: dict[int, tuple[Instance, ...]] = {}

    def decode(self, body: bytes) -> Reply[View]:
        """Return the whole result. After a `ProtocolError` the connection must end."""
        try:
            plain, slot, spans, parts, ended = load_message(body)
            reply: Reply[Any] = _serializer().typed(plain)
            instances = self._slots.get(slot, ())
            if spans != [[0, len(instances)]]:
                new = decode_instances(reply.value.name, parts) if parts else ()
                instances = self._slots[slot] = apply_spans(spans, instances, new)
            for ended_key in ended:
                self._slots.pop(ended_key, None)
        except Exception as error:
            raise ProtocolError(f"the result of a lookup is not valid: {error!r:.300}") from error
        return _with_instances(reply, instances)


def _with_instances(reply: Reply[View], instances: tuple[Instance, ...]) -> Reply[View]:
    return evolve_unchecked(reply, value=evolve_unchecked(reply.value, instances=instances))


@cache
def _is_lookup(method: Callable[..., Any]) -> bool:
    """Return whether an offered method returns the instances of a service."""
    return bool(get_type_hints(method).get("return") == Reply[View])


@cache
def _serializer() -> quorum.Form:
    return quorum.Form(Reply[View])


LOOKUP_DELTAS: Final = codec.DeltaCodec(
    lambda: SentLookups().encode, lambda: ReceivedLookups().decode
)
