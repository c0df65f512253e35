"""Options for decoding untrusted CBOR in linear time and memory."""

from __future__ import annotations

import email.mime.text  # noqa: F401 - cbor2's compiled code needs it, which bundlers cannot see
from typing import Any, Final, NoReturn


class NoTags(dict[int, Any]):
    """A table of decoders that rejects all tags, including those that cbor2 learns later."""

    def __missing__(self, tag: int) -> NoReturn:
        raise ValueError(f"CBOR tags are not used here, and this is tag {tag}")


STRICT: Final[dict[str, Any]] = {
    "semantic_decoders": NoTags(),
    "allow_indefinite": False,
    "allow_duplicate_keys": False,
    "strict_hashable_types": True,
}
"""Strict keyword arguments for `cbor2.loads`, which reject features our protocols never use."""

BIGNUM_BYTES_MAX: Final = 512
"""The size limit of an integer, also within a decimal number."""
ANY_KEYS_BYTES_MAX: Final = 32 * 1024
"""Larger data may have only strings and bytes as keys.

An attacker could choose other keys whose hashes collide, which makes decoding slow.
"""

_CHEAP_TAGS: Final = frozenset({0, 1, 4, 37, 52, 54, 100, 260, 261, 1004})
"""Times, decimal numbers, UUIDs and IP addresses."""


class _ValueTags(NoTags):
    def __missing__(self, tag: int) -> NoReturn:
        if tag in _CHEAP_TAGS:
            raise KeyError(tag)  # a `KeyError` makes cbor2 use its own decoder
        super().__missing__(tag)


def _bignum(data: bytes, _immutable: bool) -> int:  # noqa: FBT001 - called by cbor2
    if not isinstance(data, bytes) or len(data) > BIGNUM_BYTES_MAX:
        raise ValueError(f"an integer has at most {BIGNUM_BYTES_MAX} bytes")
    return int.from_bytes(data)


_LARGE: Final = STRICT | {
    "semantic_decoders": _ValueTags({2: _bignum, 3: lambda *arguments: ~_bignum(*arguments)})
}
_SMALL: Final = _LARGE | {"strict_hashable_types": False}


def options_for_values(size: int) -> dict[str, Any]:
    """Return `STRICT` with what an application's types need, for data of this size."""
    return _SMALL if size <= ANY_KEYS_BYTES_MAX else _LARGE
