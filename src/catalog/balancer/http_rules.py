"""The rules that the adapters for HTTP libraries share."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Final

from catalog.balancer.balancer import Balancer, Pick

IDEMPOTENT: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"})
"""RFC 9110, section 9.2.2."""
UNAVAILABLE: Final = frozenset({502, 503, 504})
"""The statuses that count as a failure of the instance. Any other is its answer to the request."""


def pick_for(balancer: Balancer, headers: Mapping[str, str | bytes]) -> Pick:
    """Begin a request, with the key for consistent hashing if it has one."""
    name = balancer.config.key_header
    return balancer.pick(headers.get(name) if name else None)


def is_idempotent(method: str, headers: Container[str]) -> bool:
    """Return whether a request may be carried out twice."""
    return method in IDEMPOTENT or "Idempotency-Key" in headers
