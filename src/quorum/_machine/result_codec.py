"""Encodes cached session results as CBOR, so that a retry receives an identical result.

Only plain values are accepted. Tuples, which CBOR would turn into lists, `Results`, and the two
kinds of failures have tags of their own. Dicts keep their order.
"""

from __future__ import annotations

from typing import Any, Final

import cbor2

from quorum._machine.state_machine import Failed, Results, WithoutResult
from quorumkit._net.strict_cbor import NoTags

DEPTH_MAX: Final = 32
"""The maximum nesting depth of containers."""

TUPLE_TAG: Final = 60
"""The CBOR tag of a tuple. Like the tags for failures, it is specific to quorumkit."""
_FAILED = 58
_WITHOUT_RESULT = 59
_RESULTS = 61
_POSITIVE_BIGNUM = 2
_NEGATIVE_BIGNUM = 3

_ENCODERS: Final[dict[type, Any]] = {
    tuple: lambda out, it: out.encode_semantic(TUPLE_TAG, list(it)),
    Results: lambda out, it: out.encode_semantic(_RESULTS, list(it)),
    Failed: lambda out, it: out.encode_semantic(_FAILED, [it.reason, it.details]),
    WithoutResult: lambda out, it: out.encode_semantic(_WITHOUT_RESULT, it.reason),
}

_DECODERS: Final = NoTags(
    {
        TUPLE_TAG: lambda items, _: tuple(items),
        _RESULTS: lambda items, _: Results(items),
        _FAILED: lambda fields, _: Failed(*fields),
        _WITHOUT_RESULT: lambda reason, _: WithoutResult(reason),
        _POSITIVE_BIGNUM: lambda data, _: int.from_bytes(data),
        _NEGATIVE_BIGNUM: lambda data, _: ~int.from_bytes(data),
    }
)

_RESULTS_TAG: Final = cbor2.dumps(cbor2.CBORTag(_RESULTS, 0))[:-1]

_SCALARS: Final = frozenset({type(None), bool, int, float, bytes})


def encode(value: object, *, bytes_max: int) -> bytes:
    """Encode a value; raise ValueError if it is not plain, too deep, or above `bytes_max`.

    Instances of subclasses are not plain, because they would be decoded as their base class.
    """
    if type(value) in _SCALARS:
        data = cbor2.dumps(value)
    elif (
        type(value) is Results
        and set(map(type, value)) == {bytes}
        and sum(map(len, value)) <= bytes_max
    ):
        # The usual batch needs no check of its parts.
        data = _RESULTS_TAG + cbor2.dumps(list(value))
    else:
        _bytes_left_after(value, bytes_max, DEPTH_MAX, bytes_max)
        try:
            data = cbor2.dumps(value, encoders=_ENCODERS)
        except UnicodeEncodeError:  # its message may differ between versions of Python
            raise ValueError("a str that is not valid Unicode is not a plain value") from None
    if len(data) > bytes_max:
        raise _too_large(bytes_max)
    return data


def decode(data: bytes) -> Any:
    """Decode the output of `encode`; raise ValueError for any other input."""
    try:
        value = cbor2.loads(data, semantic_decoders=_DECODERS)
    except cbor2.CBORDecodeError as error:
        raise ValueError(f"a result cannot be decoded: {error}") from None
    if encode(value, bytes_max=len(data)) != data:
        raise ValueError("a result is not in its one valid encoding")
    return value


def _bytes_left_after(value: Any, bytes_left: int, depth: int, bytes_max: int) -> int:
    """Check that a value is plain, and return `bytes_left` minus a lower bound of its encoded size.

    So a list that contains one large object many times is refused before it is encoded.
    """
    kind = type(value)
    bytes_left -= 1 + (len(value) if kind in (str, bytes) else 0)
    if bytes_left < 0:
        raise _too_large(bytes_max)
    if kind in (list, tuple, dict, Results):
        if depth == 0:
            raise ValueError(f"it has more than {DEPTH_MAX} containers within each other")
        for part in (*value, *value.values()) if kind is dict else value:
            bytes_left = _bytes_left_after(part, bytes_left, depth - 1, bytes_max)
    elif kind not in _SCALARS and kind is not str and not _is_failure(value):
        raise ValueError(f"a {kind.__name__} is not a plain value")
    return bytes_left


def _is_failure(value: Any) -> bool:
    if type(value) is Failed:
        return type(value.reason) is str and type(value.details) is bytes
    return type(value) is WithoutResult and type(value.reason) is str


def _too_large(bytes_max: int) -> ValueError:
    return ValueError(f"it takes more than {bytes_max} bytes")
