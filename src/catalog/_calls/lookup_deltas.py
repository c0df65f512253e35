"""Sends a lookup result as a delta from the previous result on the same connection.

Both ends keep the last instances of each lookup in a numbered *slot*. The agent decides which slots
exist, and the caller applies every `DELTA` in order, even if it has abandoned that call. A new
connection begins with full results. The body of the frame is

    [the reply without instances, slot, spans, the new instances, the evicted slots]

Permissions are applied before this, and spans reveal nothing (`quorumkit._deltas`).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import cache
from itertools import count
from typing import Any, Final, NamedTuple, get_type_hints

import quorum
from catalog._calls.instance_codec import Encoded, decode_instances, encode_instances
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
"""The room in a frame for the reply without its instances."""
PART_HEADER_BYTES: Final = 5
"""The room in a frame for the length of each instance."""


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
        """The last result of each lookup, the least recently used one first."""
        self._numbers = count()
        self._size = 0
        """The total size of the slots, counted in instances."""

    def encode(
        self, call: AgentCall, reply: Reply[View], deltas: dict[Hashable, _Delta] | None = None
    ) -> bytes | None:
        """Return the body of a lookup's frame, or `None` if the call is not a lookup.

        This frame must be the next one on the connection, because it changes the slots. `deltas`
        caches the deltas to `reply` by the result that they start from. Connections that send the
        same reply may share it.

        Raises:
            ProtocolError: the result is too large.

        """
        if not _is_lookup(call.offer.method):
            return None
        view = reply.value
        key = _slot_key(call, view)
        old = self._slots.get(key)
        if old is None:
            old = _Slot(next(self._numbers))
        delta = _cached_delta(old, reply, deltas)
        new = _Slot(old.number, view.instances, delta.parts)
        evicted = self._slots_to_evict(key, new)
        evicted_numbers = [self._slots[evicted_key].number for evicted_key in evicted]
        fields = [delta.envelope, new.number, delta.spans, delta.new_parts, evicted_numbers]
        body = codec.dumps(fields, codec.RESULT_BYTES_MAX)
        # Change the slots only once the frame exists, because the caller must see the same changes.
        self._store(key, new, evicted)
        return body

    def _slots_to_evict(self, key: Hashable, new: _Slot) -> list[Hashable]:
        """Return the keys of the other slots to evict, so that `new` can be stored under `key`."""
        excess = self._size + new.size - INSTANCES_MAX
        if key in self._slots:
            excess -= self._slots[key].size
        evicted = []
        for other_key, slot in self._slots.items():
            if excess <= 0:
                break
            if other_key != key:
                evicted.append(other_key)
                excess -= slot.size
        return evicted

    def _store(self, key: Hashable, new: _Slot, evicted: list[Hashable]) -> None:
        """Remove the evicted slots, and store `new` as the most recently used one."""
        for removed_key in (*evicted, key):
            removed = self._slots.pop(removed_key, None)
            if removed is not None:
                self._size -= removed.size
        self._slots[key] = new
        self._size += new.size


def _slot_key(call: AgentCall, view: View) -> Hashable:
    """Return a key that is equal for all lookups that select the same instances."""
    only_healthy = bool(call.arguments.get("healthy"))
    tag = call.arguments.get("tag")
    return call.token, call.datacenter, view.name, only_healthy, tag


def _cached_delta(old: _Slot, reply: Reply[View], deltas: dict[Hashable, _Delta] | None) -> _Delta:
    """Like `_delta_between`, but cache the result in `deltas`, if that is given."""
    if deltas is None:
        return _delta_between(old, reply)
    base_id = id(old.parts)
    if base_id not in deltas:
        deltas[base_id] = _delta_between(old, reply)
    return deltas[base_id]


def _delta_between(old: _Slot, reply: Reply[View]) -> _Delta:
    """Return the delta that turns the instances in a slot into those of a reply."""
    view = reply.value
    if view.instances is old.instances:
        parts = old.parts
        spans = [(0, len(old.parts))]  # one span that keeps all the old instances
    else:
        earlier = Encoded(old.instances, old.parts)
        parts = encode_instances(view.name, view.instances, earlier)
        _check_whole_size(view.name, parts)
        spans = spans_between(old.parts, parts)
    without_instances = _with_instances(reply, ())
    envelope = _serializer().plain(without_instances)
    new_parts = new_items(spans, parts)
    return _Delta(old.parts, parts, envelope, spans, new_parts)


def _check_whole_size(name: str, parts: list[bytes]) -> None:
    """Raise `ProtocolError` if the full result would not fit into a frame.

    Its delta might fit, but then the lookup would only fail later, after a reconnect.
    """
    size = REPLY_BYTES + sum(map(len, parts)) + PART_HEADER_BYTES * len(parts)
    if size > codec.RESULT_BYTES_MAX:
        raise ProtocolError(
            f"the instances of {name!r} take {size} bytes; the limit is {codec.RESULT_BYTES_MAX}: "
            f"split the service, or shorten its metadata"
        )


class ReceivedLookups:
    """The caller's side of a connection, which rebuilds lookup results from deltas."""

    def __init__(self) -> None:
        self._slots: dict[int, tuple[Instance, ...]] = {}

    def decode(self, body: bytes) -> Reply[View]:
        """Apply a delta, and return the full result.

        Raises:
            ProtocolError: the delta is invalid. The caller must close the connection, because its
                slots may no longer match the agent's.

        """
        try:
            envelope, slot, spans, new_parts, evicted_slots = load_message(body)
            reply: Reply[Any] = _serializer().typed(envelope)
            instances = self._update_slot(slot, reply.value, spans, new_parts)
            for evicted_slot in evicted_slots:
                self._slots.pop(evicted_slot, None)
        except Exception as error:
            raise ProtocolError(f"the result of a lookup is not valid: {error!r:.300}") from error
        return _with_instances(reply, instances)

    def _update_slot(
        self, slot: int, view: View, spans: Any, new_parts: list[bytes]
    ) -> tuple[Instance, ...]:
        """Apply a delta of the service in `view` to a slot, and return the slot's instances."""
        old_instances = self._slots.get(slot, ())
        keep_all = [0, len(old_instances)]  # a span, as CBOR decodes it
        if spans == [keep_all]:
            return old_instances
        added = decode_instances(view.name, new_parts) if new_parts else ()
        self._slots[slot] = apply_spans(spans, old_instances, added)
        return self._slots[slot]


def _with_instances(reply: Reply[View], instances: tuple[Instance, ...]) -> Reply[View]:
    view = evolve_unchecked(reply.value, instances=instances)
    return evolve_unchecked(reply, value=view)


@cache
def _is_lookup(method: Callable[..., Any]) -> bool:
    """Return whether an offered method returns the instances of a service."""
    return_type = get_type_hints(method).get("return")
    return bool(return_type == Reply[View])


@cache
def _serializer() -> quorum.Form:
    return quorum.Form(Reply[View])


LOOKUP_DELTAS: Final = codec.DeltaCodec(
    lambda: SentLookups().encode, lambda: ReceivedLookups().decode
)
