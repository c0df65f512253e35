"""Commands and values as CBOR (RFC 8949), without any conversion of types.

Log entries outlive the process that wrote them, and a peer may send anything. So decoding takes
nothing for granted: the text "5" is not the number 5, `True` is not 1, a string is not a sequence
of characters, an unknown field is an error, and so are bytes after the value. All errors are
`ProtocolError`.

Requests are also validated (`loads(..., validate=True)`): they are new. Everything else was
accepted before, perhaps by a version that allowed more: log entries, snapshots, answers. Refusing
those now would give servers different states, see `catalog.rpc.unchecked`.

Commands, and the members of a union of attrs classes, carry a tag. It is made from the name of the
class; logs contain these tags, so a class that is renamed keeps its old one in `KIND`. A class with
`ENCODE_ONCE = True` is embedded as bytes, which are cached: it is sent to many readers.

Equal values have equal bytes: fields are in the order of the class, and mappings are sorted when a
value is made (`limits.frozen_mapping`). A field that has its default is omitted, so a default must
never change. Tests compare all tags and defaults with those of earlier releases.
"""

from __future__ import annotations

import io
import re
from abc import abstractmethod
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from datetime import datetime
from decimal import Decimal
from functools import cache, partial
from types import MappingProxyType, NoneType, UnionType
from typing import Any, Final, TypeVar, Union, get_args, get_origin, overload
from uuid import UUID

import cbor2
from attrs import define, field, has
from cattrs import BaseConverter, ForbiddenExtraKeysError
from cattrs.preconf.cbor2 import Cbor2Converter, make_converter

from catalog.errors import ProtocolError
from catalog.limits import EMPTY
from catalog.rpc.unchecked import structure_hook
from quorumkit.strict_cbor import STRICT

T = TypeVar("T")

COMMAND_BYTES_MAX: Final = 1024 * 1024
"""The size limit of a log entry: the largest value (512 KiB) plus other commands in its batch."""
MESSAGE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Size of any other message between agents: a view of about 30,000 instances."""
REQUEST_DEPTH_MAX: Final = 16
"""Levels of arrays and maps in a request."""

NULL: Final = cbor2.dumps(None)
"""The result of most requests to an agent, such as heartbeats."""
CACHE_BYTES_MAX: Final = 3 * 1024 * 1024
"""Size of the encodings in one cache; the decoded values take about five times as much."""
ONLY_TEXTS: Final = frozenset({str})


class Format:
    """A hand-written conversion, which `dumps` and `loads` accept in place of a type."""

    __slots__ = ()

    name = "value"
    """Describes the values in errors."""

    @abstractmethod
    def unstructure(self, value: Any) -> Any:
        """Return a value as the types of CBOR."""

    @abstractmethod
    def structure(self, plain: Any, *, validate: bool) -> Any:
        """Return the value for the result of `unstructure`; raise any error if it is invalid."""


def unstructure(value: object, kind: Any = None) -> Any:
    """Return a value as the types of CBOR; see `dumps`."""
    if isinstance(kind, Format):
        return kind.unstructure(value)
    kind = value.__class__ if kind is None else kind
    return _unstructure_hook(kind)(value)


def structure(plain: Any, kind: Any, *, validate: bool) -> Any:
    """Return the value for the result of `unstructure`; see `loads`."""
    if isinstance(kind, Format):
        return kind.structure(plain, validate=validate)
    return _structure_hook(kind, validate)(plain, kind)


def tag_of(kind: Any) -> str:
    """Return the tag of a class: its `KIND`, or else `register-node` for `RegisterNode`."""
    return _tag_of(kind)


@cache
def _tag_of(kind: Any) -> str:
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", "-", kind.__name__).lower()
    return tag if isinstance(tag := vars(kind).get("KIND"), str) else words


def tagged(value: object) -> Any:
    """Return the fields of a value, with its tag as "type", or as "@type" if that is taken."""
    kind: Any = value.__class__
    plain = _unstructure_hook(kind, embedding=False)(value)
    plain["@type" if "type" in plain else "type"] = _tag_of(kind)
    return plain


def pop_tag(plain: Any) -> Any:
    """Remove the tag from the result of `tagged`, and return it."""
    return plain.pop("@type" if "@type" in plain else "type")


def dumps(
    value: object, kind: Any = None, *, bytes_max: int = MESSAGE_BYTES_MAX, canonical: bool = False
) -> bytes:
    """Return a value as bytes; equal values have equal bytes.

    Args:
        value: frozen attrs classes, enums, tuples and mappings, in any combination.
        kind: the type that the reader will ask for; needed for unions and containers only.
        bytes_max: the largest permitted size.
        canonical: sort the fields and the keys of mappings, which is slower.

    Raises:
        ProtocolError: the value is too large, or has an unsupported type or invalid Unicode.

    """
    if value is None and kind is None:
        return NULL
    try:
        data = cbor2.dumps(unstructure(value, kind), canonical=canonical)
    except (cbor2.CBORError, ValueError, AttributeError) as error:
        raise ProtocolError(
            f"cannot encode {_name(value.__class__)}: {error}. Each value must match its "
            f'annotation, and be of a type that "Build your own registry" lists'
        ) from error
    if len(data) > bytes_max:
        raise ProtocolError(
            f"{_name(value.__class__)} has {len(data)} bytes, and the limit is {bytes_max}; "
            f"nothing was sent: split it, or make it smaller"
        )
    return data


@overload
def loads(data: bytes, kind: type[T], *, validate: bool = ..., bytes_max: int = ...) -> T: ...
@overload
def loads(data: bytes, kind: Any, *, validate: bool = ..., bytes_max: int = ...) -> Any: ...
def loads(
    data: bytes, kind: Any, *, validate: bool = False, bytes_max: int = MESSAGE_BYTES_MAX
) -> Any:
    """Return the value of type `kind` in `data`.

    Args:
        data: the bytes, with nothing after the value.
        kind: the expected type.
        validate: apply the validators of the value's classes. Use it for new requests only.
        bytes_max: the largest permitted size.

    Raises:
        ProtocolError: `data` is not exactly one such value.

    """
    if len(data) > bytes_max:
        raise ProtocolError(f"{len(data)} bytes for {_name(kind)}; the limit is {bytes_max}")
    if kind is None and data == NULL:
        return None
    stream = io.BytesIO(data)
    try:
        if validate:
            plain = cbor2.load(stream, max_depth=REQUEST_DEPTH_MAX, **STRICT)
        else:
            plain = cbor2.load(stream)
        value = structure(plain, kind, validate=validate)
    except ProtocolError:
        raise
    except ForbiddenExtraKeysError as error:
        raise ProtocolError(
            f"not a valid {_name(kind)}: {_name(error.cl)} has no field "
            f"{min(error.extra_fields, key=str)!r:.80} here; a newer release may have it"
        ) from error
    except Exception as error:
        # cbor2, cattrs and the validators raise many kinds of exceptions for invalid input. One
        # that escapes from here would stop a replica.
        raise ProtocolError(f"not a valid {_name(kind)}: {error!r:.500}") from error
    if stream.tell() != len(data):
        raise ProtocolError(f"{len(data) - stream.tell()} extra bytes after {_name(kind)}")
    return value


@define
class Packed:
    """An encoded value, as received: an agent that only forwards it does not decode it."""

    data: bytes
    kind: Any


def unpacked(value: Any) -> Any:
    """Return the value, decoded if it is `Packed`; raise `ProtocolError` as `loads` does."""
    return loads(value.data, value.kind) if isinstance(value, Packed) else value


@define(unsafe_hash=True)
class Encoded:
    """A field whose value is encoded once, by its sender, and is then passed on as it is."""

    data: bytes = field(repr=False)
    value: Any = field(default=None, eq=False)
    """`None` in a received message, until the agent that needs the value has decoded it."""


@define(eq=False)
class Deferred:
    """A field whose type only its sender and its receiver know.

    It is encoded when it is first sent, and decoded when it is first read. So all receivers share
    one encoding, and one in the sender's process needs none.
    """

    value: Any = None
    kind: Any = None
    data: bytes | None = field(default=None, repr=False)

    def encoded(self) -> bytes:
        """Return the value as bytes; raise `ProtocolError` as `dumps` does."""
        if self.data is None:
            self.data = dumps(self.value, self.kind)
        return self.data

    def decoded(self, kind: Any) -> Any:
        """Return the value, which has this type; raise `ProtocolError` as `loads` does."""
        if self.kind is not kind:
            self.value, self.kind = loads(self.encoded(), kind), kind
        return self.value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Deferred) and self.encoded() == other.encoded()

    def __hash__(self) -> int:
        return hash(self.encoded())


def _name(kind: Any) -> str:
    return kind.name if isinstance(kind, Format) else getattr(kind, "__name__", "value")


def _exactly(kind: type) -> Callable[[object, Any], Any]:
    """Return a hook that accepts values of this type only, and never converts."""

    def hook(value: object, _: Any) -> Any:
        if value.__class__ is not kind:
            raise TypeError(f"expected {kind.__name__}, not {value!r:.100}")
        return value

    return hook


def _tuple_hook(kind: Any, converter: BaseConverter) -> Callable[[object, Any], Any]:
    """Return a hook for `tuple[X, ...]` and `tuple[X, Y]` that accepts arrays only."""
    arguments = get_args(kind)
    if arguments[-1:] != (...,):

        def structure_fixed(value: object, _: Any) -> Any:
            if not isinstance(value, list) or len(value) != len(arguments):
                raise TypeError(f"expected an array of {len(arguments)}, not {value!r:.100}")
            return tuple(map(converter.structure, value, arguments))

        return structure_fixed
    element = arguments[0]
    element_hook = cache(partial(converter.get_structure_hook, element))  # it may refer to `kind`

    def hook(value: object, _: Any) -> Any:
        if not isinstance(value, list):
            raise TypeError(f"expected an array, not {value!r:.100}")
        convert = element_hook()
        return tuple([one if one.__class__ is element else convert(one, element) for one in value])

    return hook


def _mapping_hook(kind: Any, converter: BaseConverter) -> Callable[[object, Any], Any]:
    """Return a hook for `Mapping[str, X]` that accepts maps only, and makes them read-only."""
    element = get_args(kind)[1]

    def hook(value: object, _: Any) -> Any:
        if not isinstance(value, dict) or not ONLY_TEXTS.issuperset(map(type, value)):
            raise TypeError(f"expected a map with texts for keys, not {value!r:.100}")
        if not value:
            return EMPTY
        if element is str and ONLY_TEXTS.issuperset(map(type, value.values())):
            return MappingProxyType(dict(value))
        convert = converter.get_structure_hook(element)
        return MappingProxyType({key: convert(one, element) for key, one in value.items()})

    return hook


def _plain_mapping(kind: Any, converter: BaseConverter) -> Callable[[Any], Any]:
    """Return a hook that makes dicts of `Mapping[str, X]`."""
    element = get_args(kind)[1]
    if element is str:
        return dict
    return lambda value: {key: converter.unstructure(one) for key, one in value.items()}


def _plain_set(kind: Any, converter: BaseConverter) -> Callable[[Any], Any]:
    """Return a hook that sorts a set, whose own order differs between processes."""
    (element,) = get_args(kind) or (None,)
    return lambda value: sorted(
        (converter.unstructure(one, element) for one in value), key=cbor2.dumps
    )


def _timestamp(value: datetime) -> float:
    if value.utcoffset() is None:  # each server would take its own time zone
        raise ValueError(f"the time {value} has no time zone, such as `datetime.UTC`")
    return value.timestamp()


def _structure_encoded(value: object, _: Any) -> Encoded:
    if not isinstance(value, bytes):
        raise TypeError(f"expected an encoded value, not {value!r:.100}")
    return Encoded(value)


def _deferred_hook() -> Callable[[object, Any], Deferred]:
    """Return a hook that gives equal data the same object, so that it is decoded once."""
    known = Cache()

    def hook(data: Any, kind: Any) -> Deferred:
        data = _structure_encoded(data, kind).data
        found: Deferred | None = known.get(data)
        if found is None:
            found = Deferred(data=data)
            known.add(data, found, len(data))
        return found

    return hook


class Cache(dict[Any, Any]):
    """Values with their encodings; it is emptied when these exceed `CACHE_BYTES_MAX`."""

    _size = 0

    def add(self, key: object, value: object, size: int) -> None:
        """Keep a value whose encoding has `size` bytes, unless it would displace too many."""
        if size > CACHE_BYTES_MAX // 8:
            return
        self._size += size
        if self._size > CACHE_BYTES_MAX:
            self.clear()
            self._size = size
        self[key] = value


def _encode_once(kind: Any, converter: Any) -> Callable[[Any], Any]:
    """Return a hook that embeds values as bytes, and caches these."""
    plain = converter.gen_unstructure_attrs_fromdict(kind)
    encodings = Cache()

    def encoded(value: object) -> Any:
        if (known := encodings.get(id(value))) is not None:
            return known[1]
        data = cbor2.dumps(plain(value))
        encodings.add(id(value), (value, data), len(data))  # keeping the value keeps its ID valid
        return data

    return encoded


def _decode_once(kind: Any, converter: BaseConverter) -> Callable[[Any, Any], Any]:
    """Return a hook that reads the result of `_encode_once`, and caches the values."""
    inline = structure_hook(kind, converter)
    values = Cache()

    def decoded(data: Any, _: Any) -> Any:
        if data.__class__ is not bytes:
            return inline(data, kind)
        if (value := values.get(data)) is None:
            value = loads(data, kind)
            values.add(data, value, len(data))
        return value

    return decoded


def _union_hook(union: Any, converter: BaseConverter) -> Callable[[Any, Any], Any]:
    """Return a hook for a tagged union; cattrs' own would compile the hooks of all members."""
    kinds = {tag_of(kind): kind for kind in get_args(union) if kind is not NoneType}
    optional = NoneType in get_args(union)
    member_hook = cache(converter.get_structure_hook)

    def structure_member(plain: Any, _: Any) -> Any:
        if plain is None and optional:
            return None
        kind = kinds[pop_tag(plain)]
        return member_hook(kind)(plain, kind)

    return structure_member


def _tagged_or_none(value: object) -> Any:
    return None if value is None else tagged(value)


def _is_tagged_union(kind: Any) -> bool:
    members = [one for one in get_args(kind) if one is not NoneType]
    is_union = get_origin(kind) in (Union, UnionType)
    return is_union and len(members) > 1 and all(map(_is_plain_class, members))


def _is_encoded_once(kind: Any) -> bool:
    """Return true for a marked class, but not for its subclasses."""
    return _is_plain_class(kind) and bool(vars(kind).get("ENCODE_ONCE"))


def _is_set(kind: Any) -> bool:
    return (get_origin(kind) or kind) in (set, frozenset, AbstractSet)


def _is_tuple(kind: Any) -> bool:
    return get_origin(kind) is tuple


def _is_mapping(kind: Any) -> bool:
    return get_origin(kind) is Mapping and get_args(kind)[0] is str


def _is_plain_class(kind: Any) -> bool:
    return isinstance(kind, type) and get_origin(kind) is None and has(kind)


@cache
def _structure_hook(kind: Any, validate: bool) -> Callable[[Any, Any], Any]:  # noqa: FBT001 - a faster key
    return _converter(validate=validate).get_structure_hook(kind)


@cache
def _unstructure_hook(kind: Any, *, embedding: bool = True) -> Callable[[Any], Any]:
    return _converter(validate=False, embedding=embedding).get_unstructure_hook(kind)


@cache
def _converter(*, validate: bool, embedding: bool = True) -> Cbor2Converter:
    # Detailed validation doubles the cost of each entry, and its details are not shown.
    converter = make_converter(
        detailed_validation=False, forbid_extra_keys=True, omit_if_default=True
    )
    if not validate:
        converter.register_structure_hook_factory(_is_plain_class, structure_hook)
    for plain in (int, float, str, bytes, bool):
        converter.register_structure_hook(plain, _exactly(plain))
    # Python accepts an int in place of a float, and decoding does not.
    converter.register_unstructure_hook(float, lambda one: float(one) if type(one) is int else one)
    converter.register_unstructure_hook(datetime, _timestamp)
    for textual in (UUID, Decimal):
        converter.register_unstructure_hook(textual, str)
        converter.register_structure_hook(textual, lambda text, kind: kind(text))
    converter.register_unstructure_hook_factory(_is_set, _plain_set)
    converter.register_structure_hook(Encoded, _structure_encoded)
    converter.register_unstructure_hook(Encoded, lambda value: value.data)
    converter.register_structure_hook(Deferred, _deferred_hook())
    converter.register_unstructure_hook(Deferred, Deferred.encoded)
    converter.register_structure_hook_factory(_is_tuple, _tuple_hook)
    converter.register_structure_hook_factory(_is_mapping, _mapping_hook)
    converter.register_unstructure_hook_factory(_is_mapping, _plain_mapping)
    converter.register_structure_hook_factory(_is_tagged_union, _union_hook)
    converter.register_unstructure_hook_func(_is_tagged_union, _tagged_or_none)
    if embedding:
        converter.register_structure_hook_factory(_is_encoded_once, _decode_once)
        converter.register_unstructure_hook_factory(_is_encoded_once, _encode_once)
    return converter
