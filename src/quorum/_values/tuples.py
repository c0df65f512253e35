"""Distinguishes tuples from lists where no annotation does. CBOR encodes both as arrays."""

from __future__ import annotations

from typing import Any, Final

import cbor2

from quorum._machine.result_codec import TUPLE_TAG
from quorum._values.interruptible import Interruptible


class UntypedTuple(tuple[Any, ...]):
    """The converted form of a tuple in a result that has no annotation, or only `Any`."""

    __slots__ = ()


def _encode_tuple(encoder: cbor2.CBOREncoder, value: tuple[Any, ...]) -> None:
    encoder.encode_semantic(TUPLE_TAG, list(value))


TUPLE_ENCODERS: Final[dict[type, Any]] = {tuple: _encode_tuple}
"""The `encoders` of `cbor2.dumps` that mark every tuple."""

_UNTYPED_ENCODERS: Final[dict[type, Any]] = {UntypedTuple: _encode_tuple}

_MARK: Final = cbor2.dumps(cbor2.CBORTag(TUPLE_TAG, 0))[:-1]

BYTES_AT_ONCE_MAX: Final = 256 << 10
"""A larger value is decoded in a way that lets other threads run meanwhile."""

TUPLE_DECODERS: Final[dict[int, Any]] = {TUPLE_TAG: lambda items, _: tuple(items)}
"""The `semantic_decoders` of `cbor2.loads` that read marked tuples."""


def dumps_with_tuples(plain: Any) -> bytes:
    """Encode a converted value, and mark each `UntypedTuple` in it."""
    if isinstance(plain, (list, tuple, dict)):
        return cbor2.dumps(plain, encoders=_UNTYPED_ENCODERS)
    return cbor2.dumps(plain)  # faster without `encoders`


def loads_with_tuples(data: bytes) -> Any:
    """Decode CBOR in which tuples may be marked."""
    if len(data) > BYTES_AT_ONCE_MAX:
        return cbor2.load(Interruptible(data), semantic_decoders=TUPLE_DECODERS)
    if _MARK in data:
        return cbor2.loads(data, semantic_decoders=TUPLE_DECODERS)
    return cbor2.loads(data)  # faster without `semantic_decoders`
