"""CBOR encoding of the instances in lookup results, cached per instance.

Programs look up the same service repeatedly, and few instances change in between. The cache is
keyed by object identity, so it never needs invalidating.
"""

from __future__ import annotations

from functools import cache
from typing import Final, TypeAlias

import cbor2

import quorum
from catalog._registry.services.values import Instance
from quorumkit._net.strict_cbor import load_message

SERVICES_MAX: Final = 256
BYTES_MAX: Final = 4 << 20
"""The limits for the services whose last instances one process keeps, and for their encodings."""

Encoded: TypeAlias = tuple[tuple[Instance, ...], list[bytes]]
"""Instances, and the encoding of each."""

_cache: Final[dict[str, Encoded]] = {}
"""The encoded instances by service name. Entries are immutable, so threads need no lock."""


def encode_instances(
    service: str, instances: tuple[Instance, ...], earlier: Encoded = ((), [])
) -> list[bytes]:
    """Return the encoding of each instance. Instances in `earlier` are not encoded again either."""
    before, parts = _cache.get(service, ((), []))
    if instances is not before:
        known = dict(zip(map(id, (*before, *earlier[0])), (*parts, *earlier[1]), strict=True))
        parts = [known.get(id(row)) or cbor2.dumps(_serializer().plain(row)) for row in instances]
        _cache_put(service, instances, parts)
    return parts


def decode_instances(service: str, parts: list[bytes]) -> tuple[Instance, ...]:
    """Return the instances. Instances that have not changed stay the same objects."""
    instances, before = _cache.get(service, ((), []))
    if parts != before:
        known = dict(zip(before, instances, strict=True))
        instances = tuple([known.get(part) or _decode(part) for part in parts])
        _cache_put(service, instances, parts)
    return instances


def _decode(part: bytes) -> Instance:
    instance: Instance = _serializer().typed(load_message(part))
    return instance


def _cache_put(service: str, instances: tuple[Instance, ...], parts: list[bytes]) -> None:
    _cache[service] = instances, parts
    size = sum(sum(map(len, cached_parts)) for _, cached_parts in _cache.copy().values())
    if len(_cache) > SERVICES_MAX or size > BYTES_MAX:
        _cache.clear()


@cache
def _serializer() -> quorum.Form:
    return quorum.Form(Instance)
