"""The decoder for untrusted CBOR. A lint rule keeps other decoders away from callers' bytes."""

from __future__ import annotations

import email.mime.text  # noqa: F401 - cbor2's compiled code needs it, which bundlers cannot see
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, NoReturn

import cbor2


class NoTags(dict[int, Any]):
    """A table of decoders that rejects all tags, including those that cbor2 learns later."""

    def __missing__(self, tag: int) -> NoReturn:
        raise ValueError(f"CBOR tags are not used here, and this is tag {tag}")


load_strict: Final[Callable[..., Any]] = partial(
    cbor2.loads,
    semantic_decoders=NoTags(),
    allow_indefinite=False,
    allow_duplicate_keys=False,
    strict_hashable_types=True,
)
"""Like `cbor2.loads`, but rejects tags and the other features that our protocols never use."""

BIGNUM_BYTES_MAX: Final = 512
"""The size limit of an integer, even within a decimal number."""
ANY_KEYS_BYTES_MAX: Final = 32 * 1024
"""Larger messages of agents may have only strings and bytes as keys.

An attacker could choose other keys whose hashes collide, which makes decoding slow.
"""

_CHEAP_TAGS: Final = frozenset({0, 1, 4, 37, 100, 1004})
"""Times, decimal numbers and UUIDs."""


class _ValueTags(NoTags):
    def __missing__(self, tag: int) -> NoReturn:
        if tag in _CHEAP_TAGS:
            raise KeyError(tag)  # a `KeyError` makes cbor2 use its own decoder
        super().__missing__(tag)


def _bignum(data: bytes, _immutable: bool) -> int:  # noqa: FBT001 - called by cbor2
    if not isinstance(data, bytes) or len(data) > BIGNUM_BYTES_MAX:
        raise ValueError(f"an integer has at most {BIGNUM_BYTES_MAX} bytes")
    return int.from_bytes(data)


def _ip_value(tag: int, content: Any, _immutable: bool) -> Any:  # noqa: FBT001 - called by cbor2
    """Leave a network encoded: where a list is expected, it would expand to all its addresses."""
    value = decode_network(encoded := cbor2.CBORTag(tag, content))
    return encoded if isinstance(value, Iterable) else value


def decode_network(plain: Any) -> Any:
    """Decode an IP network that `load_values` has left encoded. Return other values unchanged."""
    return cbor2.loads(cbor2.dumps(plain)) if type(plain) is cbor2.CBORTag else plain


def decode_networks(plain: Any) -> Any:
    """Apply `decode_network` at every depth. No type's hook may convert the result further."""
    if type(plain) is dict:
        return dict(map(decode_networks, plain.items()))
    if type(plain) in (list, tuple):
        return type(plain)(map(decode_networks, plain))
    return decode_network(plain)


_VALUE_TAGS: Final = _ValueTags({2: _bignum, 3: lambda *arguments: ~_bignum(*arguments)})
_VALUE_TAGS.update({tag: partial(_ip_value, tag) for tag in (52, 54)})

load_values: Final = partial(
    load_strict, semantic_decoders=_VALUE_TAGS, strict_hashable_types=False
)
"""`load_strict` with the tags and the keys that an application's types need."""


def load_message(data: bytes) -> Any:
    """Like `load_values`, for the messages of agents; see `ANY_KEYS_BYTES_MAX`."""
    return load_values(data, strict_hashable_types=len(data) > ANY_KEYS_BYTES_MAX)
