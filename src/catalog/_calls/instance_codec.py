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
    part_by_id = dict(zip(map(id, cached.instances), cached.parts, strict=True))
    part_by_id.update(zip(map(id, earlier.instances), earlier.parts, strict=True))
    parts = [part_by_id.get(id(instance)) or _encode(instance) for instance in instances]
    _cache_put(service, Encoded(instances, parts))
    return parts


def decode_instances(service: str, parts: list[bytes]) -> tuple[Instance, ...]:
    """Return the instance that each part encodes, reusing the cached objects where possible."""
    cached = _cache.get(service, _EMPTY)
    if parts == cached.parts:
        return cached.instances
    instance_by_part = dict(zip(cached.parts, cached.instances, strict=True))
    instances = tuple([instance_by_part.get(part) or _decode(part) for part in parts])
    _cache_put(service, Encoded(instances, parts))
    return instances


def _encode(instance: Instance) -> bytes:
    return cbor2.dumps(_serializer().plain(instance))


def _decode(part: bytes) -> Instance:
    instance: Instance = _serializer().typed(load_message(part))
    return instance


def _cache_put(service: str, encoded: Encoded) -> None:
    """Add an entry. A full cache is cleared, which is thread-safe, unlike evicting the oldest."""
    _cache[service] = encoded
    size = sum(sum(map(len, entry.parts)) for entry in _cache.copy().values())
    if len(_cache) > SERVICES_MAX or size > BYTES_MAX:
        _cache.clear()


@cache
def _serializer() -> quorum.Form:
    return quorum.Form(Instance)
