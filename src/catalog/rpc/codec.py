"""Commands and values as CBOR (RFC 8949), without any conversion of types.

Log entries outlive the process that wrote them, and a peer may send anything. So decoding takes
nothing for granted: the text "5" is not the number 5, `True` is not 1, a string is not a sequence
of characters, an unknown field is an error, and so are bytes after the value. All errors are
`ProtocolError`.

Requests are also validated (`loads(..., validate=True)`): they are new. Everything else was
accepted before, perhaps by a version that allowed more: log entries, snapshots, answers. Refusing
those now would give servers different states, see `catalog.unchecked`.

Members of a union carry a tag (`"type"`), which is made from the name of the class. Logs contain
these tags: a class that is renamed needs its old one in `SHORT_TAGS`. A test compares all of them.
Equal values have equal bytes: fields are in the order of the class, and mappings are sorted when a
value is made (`limits.sealed`). A field that has its default is omitted, so a default must never
change. A test compares all of them.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Mapping
from functools import cache
from types import MappingProxyType
from typing import Any, Final, TypeAlias, TypeVar, cast, get_args, get_origin, overload

import cbor2
from attrs import frozen, has
from cattrs import BaseConverter
from cattrs.preconf.cbor2 import Cbor2Converter, make_converter

from catalog.errors import ProtocolError
from catalog.features.acl.values import AccessCommand
from catalog.features.history.values import HistoryCommand
from catalog.features.kv.values import KeyValue
from catalog.features.services.checks import Check
from catalog.features.services.values import Instance, NodeCheck, NodeView, Update, View
from catalog.limits import EMPTY
from catalog.unchecked import structure_hook
from catalog.values.commands import BATCH_COMMANDS_MAX, Command, Operation, Step
from catalog.values.results import Value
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

LogCommand: TypeAlias = Command | AccessCommand | HistoryCommand
"""Everything that a log entry can contain."""
UNIONS: Final = (Check, Operation, Step, Command, AccessCommand, LogCommand, Update, Value)
SHORT_TAGS: Final = {KeyValue: "key", NodeView: "node", NodeCheck: "check"}


def _tag(kind: Any) -> str:
    """Return `register-node` for `RegisterNode`; the tag of a check is the type that Consul has."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", "-", kind.__name__).lower()
    return str(SHORT_TAGS.get(kind) or getattr(kind, "KIND", words))


TAGS: Final = {kind: _tag(kind) for union in UNIONS for kind in get_args(union)}


def encode(command: LogCommand) -> bytes:
    """Return a command as the payload of a log entry; raise `ProtocolError` if it is too large."""
    return dumps(command, LogCommand, bytes_max=COMMAND_BYTES_MAX)


def decode(payload: bytes) -> LogCommand:
    """Return the command of a log entry, without validating its values.

    Raises:
        ProtocolError: the entry is not a command that this version knows.

    """
    return cast("LogCommand", loads(payload, LogCommand, bytes_max=len(payload)))


def dumps(value: object, kind: Any = None, *, bytes_max: int = MESSAGE_BYTES_MAX) -> bytes:
    """Return a value as bytes; equal values have equal bytes.

    Args:
        value: any combination of the values in `catalog.values` and `catalog.requests`.
        kind: the type that the reader will ask for; needed for unions and containers only.
        bytes_max: the largest permitted size.

    Raises:
        ProtocolError: the value is too large, or it has text that is not valid Unicode.

    """
    if value is None and kind is None:
        return NULL
    try:
        plain = _trusting().unstructure(value, unstructure_as=kind)
        data = cbor2.dumps(plain)
    except (cbor2.CBORError, ValueError) as error:
        raise ProtocolError(f"cannot encode {_name(value.__class__)}: {error}") from error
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
            value = _validating().structure(plain, kind)
        else:
            value = _trusting().structure(cbor2.load(stream), kind)
    except Exception as error:
        # cbor2, cattrs and the validators raise many kinds of exceptions for invalid input. One
        # that escapes from here would stop a replica.
        raise ProtocolError(f"not a valid {_name(kind)}: {error!r:.500}") from error
    if stream.tell() != len(data):
        raise ProtocolError(f"{len(data) - stream.tell()} extra bytes after {_name(kind)}")
    return value


@frozen
class Packed:
    """An encoded value, as received: an agent that only forwards it does not decode it."""

    data: bytes
    kind: Any


def unpacked(value: Any) -> Any:
    """Return the value, decoded if it is `Packed`; raise `ProtocolError` as `loads` does."""
    return loads(value.data, value.kind) if isinstance(value, Packed) else value


class EncodedCommand:
    """A command and its encoding, which is made once: it is forwarded and logged as it is."""

    __slots__ = ("_command", "data")

    def __init__(self, data: bytes, command: Command | None = None) -> None:
        self.data = data
        self._command = command

    @property
    def command(self) -> Command:
        """The command; received data is decoded and validated when this is first read.

        Raises:
            ProtocolError: the data is not a valid command.

        """
        if self._command is None:
            command = loads(self.data, Command, validate=True, bytes_max=COMMAND_BYTES_MAX)
            self._command = cast("Command", command)
        return self._command

    def __eq__(self, other: object) -> bool:
        return isinstance(other, EncodedCommand) and self.data == other.data

    def __hash__(self) -> int:
        return hash(self.data)

    def __repr__(self) -> str:
        return repr(self.command)


def _name(kind: Any) -> str:
    return getattr(kind, "__name__", "value")


def _exactly(kind: type) -> Callable[[object, Any], Any]:
    """Return a hook that accepts values of this type only, and never converts."""

    def structure(value: object, _: Any) -> Any:
        if value.__class__ is not kind:
            raise TypeError(f"expected {kind.__name__}, not {value!r:.100}")
        return value

    return structure


def _tuple_hook(
    kind: Any, converter: BaseConverter, *, validate: bool
) -> Callable[[object, Any], Any]:
    """Return a hook for `tuple[X, ...]` and `tuple[X, Y]` that accepts arrays only."""
    arguments = get_args(kind)
    if arguments[-1:] != (...,):

        def structure_fixed(value: object, _: Any) -> Any:
            if not isinstance(value, list) or len(value) != len(arguments):
                raise TypeError(f"expected an array of {len(arguments)}, not {value!r:.100}")
            return tuple(map(converter.structure, value, arguments))

        return structure_fixed
    element = arguments[0]
    limited = validate and element in (Operation, Step)

    def structure(value: object, _: Any) -> Any:
        if not isinstance(value, list):
            raise TypeError(f"expected an array, not {value!r:.100}")
        if limited and len(value) > BATCH_COMMANDS_MAX:  # before the work of validating each
            raise ValueError(f"{len(value)} commands; the limit is {BATCH_COMMANDS_MAX}")
        hook = converter.get_structure_hook(element)
        return tuple([hook(item, element) for item in value])

    return structure


def _mapping_hook(kind: Any, converter: BaseConverter) -> Callable[[object, Any], Any]:
    """Return a hook for `Mapping[str, X]` that accepts maps only, and makes them read-only."""
    element = get_args(kind)[1]

    def structure(value: object, _: Any) -> Any:
        if not isinstance(value, dict) or not all(key.__class__ is str for key in value):
            raise TypeError(f"expected a map with texts for keys, not {value!r:.100}")
        if not value:
            return EMPTY
        hook = converter.get_structure_hook(element)
        return MappingProxyType({key: hook(one, element) for key, one in value.items()})

    return structure


def _plain_mapping(kind: Any, converter: BaseConverter) -> Callable[[Any], Any]:
    """Return a hook that makes dicts of `Mapping[str, X]`."""
    element = get_args(kind)[1]
    if element is str:
        return dict
    return lambda value: {key: converter.unstructure(one) for key, one in value.items()}


def _structure_command(value: object, _: Any) -> EncodedCommand:
    if not isinstance(value, bytes):
        raise TypeError(f"expected an encoded command, not {value!r:.100}")
    return EncodedCommand(value)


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


def _encode_once(kind: Any, converter: Cbor2Converter) -> None:
    """Embed values of this kind as bytes, and cache both their encoding and their decoding.

    They are immutable, and most of them are sent to many readers.
    """
    structure = converter.get_structure_hook(kind)
    plain: Callable[[], Any] = cache(
        lambda: converter.gen_unstructure_attrs_fromdict(kind) if has(kind) else _tagged
    )
    encodings, values = Cache(), Cache()

    def encoded(value: object) -> Any:
        if (known := encodings.get(id(value))) is not None:
            return known[1]
        data = cbor2.dumps(plain()(value))
        encodings.add(id(value), (value, data), len(data))  # keeping the value keeps its ID valid
        return data

    def decoded(data: Any, _: Any) -> Any:
        if data.__class__ is not bytes:
            return structure(data, kind)
        if (value := values.get(data)) is None:
            value = loads(data, kind)
            values.add(data, value, len(data))
        return value

    converter.register_unstructure_hook_func(lambda other: other == kind, encoded)
    if isinstance(kind, type):  # by a predicate, because subclasses have more fields
        converter.register_structure_hook_func(lambda other: other is kind, decoded)
    else:
        converter.register_structure_hook(kind, decoded)


def _tag_members(union: Any, converter: Cbor2Converter) -> None:
    """Tag the members of a union; cattrs' own strategy would compile all their hooks at startup."""
    kinds = {TAGS[kind]: kind for kind in get_args(union)}

    def structure(plain: Any, _: Any) -> Any:
        plain = plain.copy()
        return converter.structure(plain, kinds[plain.pop("type")])

    converter.register_unstructure_hook(union, _tagged)
    converter.register_structure_hook(union, structure)


def _tagged(value: object) -> Any:
    plain = _inline().unstructure(value)
    plain["type"] = TAGS[value.__class__]
    return plain


def _is_tuple(kind: Any) -> bool:
    return get_origin(kind) is tuple


def _is_mapping(kind: Any) -> bool:
    return get_origin(kind) is Mapping and get_args(kind)[0] is str


def _is_check_or_none(kind: Any) -> bool:
    return bool(kind == Check | None)


def _is_plain_class(kind: Any) -> bool:
    return isinstance(kind, type) and get_origin(kind) is None and has(kind)


def _converter(
    *, validate: bool, embedded: tuple[Any, ...] = (Instance, Update, View)
) -> Cbor2Converter:
    # Detailed validation doubles the cost of each entry, and its details are not shown.
    converter = make_converter(
        detailed_validation=False, forbid_extra_keys=True, omit_if_default=True
    )
    if not validate:
        converter.register_structure_hook_factory(_is_plain_class, structure_hook)
    for plain in (int, float, str, bytes, bool):
        converter.register_structure_hook(plain, _exactly(plain))
    converter.register_structure_hook(EncodedCommand, _structure_command)
    converter.register_unstructure_hook(EncodedCommand, lambda value: value.data)
    converter.register_structure_hook_factory(
        _is_tuple, lambda kind: _tuple_hook(kind, converter, validate=validate)
    )
    converter.register_structure_hook_factory(_is_mapping, _mapping_hook)
    converter.register_unstructure_hook_factory(_is_mapping, _plain_mapping)
    for union in UNIONS:
        _tag_members(union, converter)
    for kind in embedded:
        _encode_once(kind, converter)
    hook = converter.get_structure_hook(Check)
    converter.register_structure_hook_func(
        _is_check_or_none,
        lambda value, _: None if value is None else hook(value, Check),
    )
    converter.register_unstructure_hook_func(
        _is_check_or_none,
        lambda value: None if value is None else converter.unstructure(value, Check),
    )
    return converter


@cache
def _inline() -> Cbor2Converter:
    return _converter(validate=False, embedded=())


@cache
def _trusting() -> Cbor2Converter:
    return _converter(validate=False)


@cache
def _validating() -> Cbor2Converter:
    return _converter(validate=True)
