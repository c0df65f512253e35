"""CBOR encoding of the instances in lookup results, cached per instance.

Programs look up the same service repeatedly, and few instances change in between. The cache is
keyed by object identity, so it never needs invalidating.
"""

from __future__ import annotations

from functools import cache
from typing import Final, NamedTuple

import cbor2

import quorum
from catalog._registry.services.values import Instance
from quorumkit._net.strict_cbor import load_message

SERVICES_MAX: Final = 256
"""The maximum number of services in the cache."""
BYTES_MAX: Final = 4 << 20
"""The maximum size of all cached encodings."""


class Encoded(NamedTuple):
    """Instances, and the encoding of each."""

    instances: tuple[Instance, ...]
    parts: list[bytes]

    @property
    def size(self) -> int:
        """The total length of the encodings, in bytes."""
        return sum(map(len, self.parts))


_EMPTY: Final = Encoded((), [])
_cache: Final[dict[str, Encoded]] = {}
"""The encoded instances by service name. Entries are immutable, so threads need no lock."""


def encode_instances(
    service: str, instances: tuple[Instance, ...], earlier: Encoded = _EMPTY
) -> list[bytes]:
    """Return the encoding of each instance, reusing the encodings in the cache and in `earlier`."""
    cached = _cache.get(service, _EMPTY)
    if instances is cached.instances:
        return cached.parts
    known_parts = _parts_by_object_id(cached)
    known_parts.update(_parts_by_object_id(earlier))
    parts = []
    for instance in instances:
        part = known_parts.get(id(instance))
        if part is None:
            part = _encode(instance)
        parts.append(part)
    _cache_put(service, Encoded(instances, parts))
    return parts


def decode_instances(service: str, parts: list[bytes]) -> tuple[Instance, ...]:
    """Return the instance that each part encodes, reusing the cached objects where possible."""
    cached = _cache.get(service, _EMPTY)
    if parts == cached.parts:
        return cached.instances
    known_instances = dict(zip(cached.parts, cached.instances, strict=True))
    decoded = []
    for part in parts:
        instance = known_instances.get(part)
        if instance is None:
            instance = _decode(part)
        decoded.append(instance)
    instances = tuple(decoded)
    _cache_put(service, Encoded(instances, parts))
    return instances


def _parts_by_object_id(encoded: Encoded) -> dict[int, bytes]:
    """Map the `id()` of each instance object to its encoding."""
    object_ids = map(id, encoded.instances)
    return dict(zip(object_ids, encoded.parts, strict=True))


def _encode(instance: Instance) -> bytes:
    return cbor2.dumps(_serializer().plain(instance))


def _decode(part: bytes) -> Instance:
    instance: Instance = _serializer().typed(load_message(part))
    return instance


def _cache_put(service: str, encoded: Encoded) -> None:
    """Add an entry, and clear the cache if it then exceeds a limit.

    Clearing is thread-safe without a lock, unlike evicting the oldest entry.
    """
    _cache[service] = encoded
    snapshot = _cache.copy()  # another thread may change the cache during the iteration
    total_bytes = sum(entry.size for entry in snapshot.values())
    if len(_cache) > SERVICES_MAX or total_bytes > BYTES_MAX:
        _cache.clear()


@cache
def _serializer() -> quorum.Form:
    return quorum.Form(Instance)
