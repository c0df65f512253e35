"""Commands and values as CBOR (RFC 8949), with limits. All errors are `ProtocolError`.

The types are those of `quorum` (see `catalog.rpc.converters`), and so are the rules by which two
releases understand each other (see `quorum.objects.translation`).

Requests are validated (`loads(..., validate=True)`): they are new. Everything else was accepted
before, perhaps by a version that allowed more: log entries, snapshots, answers. Refusing those now
would give servers different states, see `catalog.rpc.unchecked`.

A class with `ENCODE_ONCE = True` is embedded as bytes, which are cached: it has many readers.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, TypeVar, overload

import cbor2
from attrs import define, field
from cattrs import ForbiddenExtraKeysError

from catalog.errors import ProtocolError
from catalog.rpc.converters import StrictConverter, is_ours, is_plain_class
from catalog.rpc.unchecked import from_columns, structure_hook
from quorum.machine.local_errors import raise_if_local
from quorum.objects.cattrs_types import from_other_release
from quorum.objects.columns import Columns, StoreColumns
from quorum.objects.conversion import Form
from quorum.objects.interruptible import Interruptible
from quorum.objects.layouts import Make
from quorum.objects.object_graph import DEPTH_MAX, difference, field_names
from quorum.objects.records import field_hints
from quorum.objects.schema import Schema
from quorum.objects.translation import read_answer, read_request
from quorum.objects.tuples import BYTES_AT_ONCE_MAX, TUPLE_DECODERS, loads_with_tuples
from quorumkit.caching import per_type
from quorumkit.strict_cbor import options_for_values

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
SENDER: Final = "?"
"""The key, among the fields of a request or a command, of the schema that its sender has."""
_ADVICE: Final = "give what its annotation says, or correct the annotation"


class Unencodable(ProtocolError, TypeError):
    """A value would not arrive as it is. `quorum` raises `TypeError` for that, too."""


class Format:
    """A hand-written conversion, which `dumps` and `loads` accept in place of a type."""

    __slots__ = ()

    name = "value"
    """Describes the values in errors."""

    def unstructure(self, value: Any) -> Any:
        """Return a value as the types of CBOR."""
        return value

    def structure(self, plain: Any, *, validate: bool) -> Any:  # noqa: ARG002 - a default
        """Return the value for the result of `unstructure`; raise any error if it is invalid."""
        return plain


PLAIN: Final = Format()
"""The format of values that are already converted."""


@per_type
def form_of(kind: Any, validate: bool = False) -> Form:  # noqa: FBT001, FBT002 - a faster key
    """Return the conversions of a type; raise `TypeError` if it is not supported."""
    return Form(kind, _converter(validate=validate))


@per_type
def schema_of(kind: Any) -> Schema:
    """Return the schema of a type."""
    return Schema.of_type(kind, _converter(validate=False))


@per_type
def columns_for(kind: Any, *, is_immutable: bool) -> Columns:
    """Return the conversions of a type to and from columns, for values that were verified."""
    converter = _converter(validate=False)
    return _UncheckedColumns(kind, converter, is_immutable=is_immutable)


class _UncheckedColumns(StoreColumns):
    def maker(self, annotation: Any) -> Make:
        is_unchecked = is_plain_class(annotation)
        return partial(from_columns, annotation) if is_unchecked else super().maker(annotation)


def unstructure(value: object, kind: Any = None) -> Any:
    """Return a value as the types of CBOR; see `dumps`."""
    if isinstance(kind, Format):
        return kind.unstructure(value)
    return form_of(value.__class__ if kind is None else kind).plain(value)


def structure(plain: Any, kind: Any, *, validate: bool) -> Any:
    """Return the value for the result of `unstructure`; see `loads`."""
    if isinstance(kind, Format):
        return kind.structure(plain, validate=validate)
    if plain.__class__ is dict and SENDER in plain and _is_foreign_record(kind):
        sender = plain.pop(SENDER)
        plain = read_request(plain, sender, schema_of(kind))
    return form_of(kind, validate).typed(plain)


def structure_answer(plain: Any, kind: Any) -> Any:
    """Like `structure`, but accept the additions of a newer release; see `read_answer`."""
    if isinstance(kind, Format):
        return kind.structure(plain, validate=False)
    return read_answer(plain, form_of(kind).typed, partial(schema_of, kind))


def unstructure_request(request: object) -> Any:
    """Return the fields of a request or a command, for a receiver that may have another release.

    Raises:
        Unencodable: it would not arrive unchanged.

    """
    kind = request.__class__
    if is_ours(kind):
        return form_of(kind).plain(request)
    with from_other_release():  # a client may write back what it has read
        arrived(request, kind, kind.__name__)
    return {**form_of(kind).plain(request), SENDER: schema_of(kind).encoded}


class _RequestFormat(Format):
    def unstructure(self, value: Any) -> Any:
        return unstructure_request(value)


REQUEST: Final = _RequestFormat()
"""Encodes any request. Its receiver decodes it by its class."""


def arrived(value: Any, kind: Any, name: str, *, compare: bool = True) -> Any:
    """Return a value as its receiver gets it; raise `Unencodable` with its name if that differs."""
    form = form_of(kind)
    if form.is_plain(value):
        return value
    try:
        copy = form.typed(loads_with_tuples(cbor2.dumps(form.plain(value))))
    except Exception as error:
        raise_if_local(error)
        if type(value) is kind:  # name the field
            for part in field_names(kind) or ():
                arrived(getattr(value, part), field_hints(kind).get(part, Any), f"{name}.{part}")
        raise Unencodable(f"cannot encode `{name}`: {error!s:.200}; {_ADVICE}") from error
    if compare and (found := difference(value, copy, DEPTH_MAX)):
        raise Unencodable(f"`{name}{found[0]:.80}` {found[1]}; {_ADVICE}")
    return copy


def dumps(
    value: object, kind: Any = None, *, bytes_max: int = MESSAGE_BYTES_MAX, canonical: bool = False
) -> bytes:
    """Return a value as bytes; equal values have equal bytes.

    Args:
        value: of a type that docs/reference/types.md lists.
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
    except ProtocolError:
        raise
    except (cbor2.CBORError, ValueError, TypeError, AttributeError) as error:
        raise ProtocolError(
            f"cannot encode {_name(value.__class__)}: {error}. Each value must match its "
            f"annotation, and be of a type that docs/reference/types.md lists"
        ) from error
    if len(data) > bytes_max:
        raise ProtocolError(
            f"{_name(value.__class__)} has {len(data)} bytes, and the limit is {bytes_max}: split "
            f"it, or make it smaller"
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
    return _loads(data, kind, partial(structure, validate=validate), bytes_max, strict=validate)


def loads_answer(data: bytes, kind: Any) -> Any:
    """Like `loads`, but accept the additions of a newer release; see `read_answer`."""
    return _loads(data, kind, structure_answer, MESSAGE_BYTES_MAX, strict=False)


def _loads(
    data: bytes, kind: Any, read: Callable[[Any, Any], Any], bytes_max: int, *, strict: bool
) -> Any:
    if len(data) > bytes_max:
        raise ProtocolError(f"{len(data)} bytes for {_name(kind)}; the limit is {bytes_max}")
    if kind is None and data == NULL:
        return None
    stream = Interruptible(data) if len(data) > BYTES_AT_ONCE_MAX else io.BytesIO(data)
    try:
        if strict:
            plain = cbor2.load(stream, max_depth=REQUEST_DEPTH_MAX, **options_for_values(len(data)))
        else:
            plain = cbor2.load(stream, semantic_decoders=TUPLE_DECODERS)
        value = read(plain, kind)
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
    return loads_answer(value.data, value.kind) if isinstance(value, Packed) else value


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
            self.value, self.kind = loads_answer(self.encoded(), kind), kind
        return self.value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Deferred) and self.encoded() == other.encoded()

    def __hash__(self) -> int:
        return hash(self.encoded())


def _is_foreign_record(kind: Any) -> bool:
    return field_names(kind) is not None and not is_ours(kind)


def _name(kind: Any) -> str:
    return kind.name if isinstance(kind, Format) else getattr(kind, "__name__", "value")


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


def _decode_once(kind: Any, converter: Any, *, validate: bool) -> Callable[[Any, Any], Any]:
    """Return a hook that reads the result of `_encode_once`, and caches the values."""
    inline = (
        converter.gen_structure_attrs_fromdict(kind)
        if validate
        else structure_hook(kind, converter)
    )
    values = Cache()

    def decoded(data: Any, _: Any) -> Any:
        if data.__class__ is not bytes:
            return inline(data, kind)
        if (value := values.get(data)) is None:
            value = loads(data, kind, validate=True) if validate else loads_answer(data, kind)
            values.add(data, value, len(data))
        return value

    return decoded


def _is_encoded_once(kind: Any) -> bool:
    """Return true for a marked class, but not for its subclasses."""
    return is_plain_class(kind) and bool(vars(kind).get("ENCODE_ONCE"))


@cache
def _converter(*, validate: bool) -> StrictConverter:
    converter = StrictConverter(validate=validate)
    converter.register_structure_hook(Encoded, _structure_encoded)
    converter.register_unstructure_hook(Encoded, lambda value: value.data)
    converter.register_structure_hook(Deferred, _deferred_hook())
    converter.register_unstructure_hook(Deferred, Deferred.encoded)
    converter.register_structure_hook_factory(
        _is_encoded_once, lambda kind: _decode_once(kind, converter, validate=validate)
    )
    converter.register_unstructure_hook_factory(_is_encoded_once, _encode_once)
    return converter
