"""Schemas: descriptions of the encoded values that one release of a class can read and write.

A schema is built from annotations, and can itself be encoded, so that servers and clients of
different releases can tell each other what they know (see `quorum._values.translation`). It
contains no class names, because those are not encoded either, except in the tags of a union.

A schema is a table of nodes. A node refers to others by their positions, so types may be recursive.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from enum import Enum, Flag
from functools import cached_property
from itertools import chain
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    NamedTuple,
    TypeAlias,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import attrs
import cbor2

from quorum._values.cattrs_types import CONVERTER
from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.former_fields import former_fields_of
from quorum._values.object_graph import field_names
from quorum._values.records import (
    constant,
    field_defaults,
    field_hints,
    has_factory,
    is_typeddict,
    is_untyped,
    resolve_alias,
    stored_type,
    substitute_type_vars,
    type_arguments_of,
)
from quorum._values.unions import members_of, tags_of, wrappers_of

Type: TypeAlias = tuple[int, ...]
"""The positions of the nodes that a value may match: one, or the members of a union."""

UNKNOWN_DEFAULT: Final = b""
"""Stands for a default that is computed anew for each object, or cannot be encoded."""


class Field(NamedTuple):
    """A field of a record, or an argument."""

    type: Type
    default: bytes | None
    """The default in CBOR, `UNKNOWN_DEFAULT`, or None if the field is required."""
    from_factory: bool = False
    """True if a factory makes the default, so it may differ between processes.

    It is not encoded.
    """


class Node(NamedTuple):
    """One kind of encoded value."""

    kind: str
    """`any`, `list`, `tuple`, `dict`, `record`, `choice`, `flags`, or a scalar type's name."""
    parts: Sequence[Type] = ()
    """The item types of a list or a tuple, or the key and value types of a dict."""
    fields: Mapping[str, Field] = {}
    """The fields of a record."""
    values: Sequence[bytes] = ()
    """The members of an enum or a `Literal`, in CBOR."""
    names: Sequence[str] = ()
    """The names of an enum's members or a `NamedTuple`'s items, to notice a changed order."""
    former: Mapping[str, str | None] = {}
    """The `former_fields` of a record. They are encoded in place of `names`."""


@attrs.frozen(eq=False)
class Schema:
    """The description of one type."""

    root: Type
    nodes: Sequence[Node]

    @classmethod
    def of_type(cls, kind: Any) -> Schema:
        """Describe the values of an annotation."""
        builder = _Builder()
        return cls(builder.type(kind), builder.nodes)

    @classmethod
    def of_arguments(cls, signature: inspect.Signature, hints: Mapping[str, Any]) -> Schema:
        """Describe the arguments of a method as a record."""
        builder = _Builder()
        fields = {}
        for name, parameter in signature.parameters.items():
            required = parameter.default is parameter.empty
            default = None if required else constant(parameter.default)
            fields[name] = builder.field(hints.get(name, Any), default)
        return cls(builder.add(Node("record", fields=fields)), builder.nodes)

    @classmethod
    def from_plain(cls, plain: Any) -> Schema:
        """Read what `to_plain` has returned, after a round trip through CBOR."""
        root, rows = plain
        return cls(tuple(root), [_node_from_plain(*row) for row in rows])

    def only_node(self, kind: Type) -> Node:
        """Return the one member of a type that is not None; for any other union, an `any`."""
        nodes = [self.nodes[member] for member in kind if self.nodes[member].kind != "NoneType"]
        return nodes[0] if len(nodes) == 1 else Node("any")

    def to_plain(self) -> Any:
        """Return a value that CBOR can encode."""
        return self._plain(lambda default: default)

    @cached_property
    def encoded(self) -> bytes:
        """The result of `to_plain`, in CBOR."""
        return cbor2.dumps(self.to_plain())

    @cached_property
    def width(self) -> int:
        """The maximum number of classes, fields and enum members that a value is compared with."""
        fields = [[field.type for field in node.fields.values()] for node in self.nodes]
        sizes = [
            1 + sum(map(len, (node.fields, node.values, node.names, node.former, *types)))
            for node, types in zip(self.nodes, fields, strict=True)
        ]
        unions = chain([self.root], *fields, *(node.parts for node in self.nodes))
        return max(sum(sizes[member] for member in union) for union in unions)

    @cached_property
    def shape(self) -> bytes:
        """Like `encoded`, but without the values of defaults: all servers of a release agree."""
        return cbor2.dumps(self._plain(lambda default: default is None))

    def _plain(self, of_default: Callable[[bytes | None], object]) -> Any:
        def of_fields(fields: Mapping[str, Field]) -> Any:
            return {name: (field.type, of_default(field.default)) for name, field in fields.items()}

        def last(node: Node) -> Sequence[object]:
            return [node.former] if node.former else node.names

        rows = [
            (node.kind, node.parts, of_fields(node.fields), node.values, *last(node))
            for node in self.nodes
        ]
        return self.root, rows


def _node_from_plain(kind: str, parts: Any, fields: Any, values: Any, *last: Any) -> Node:
    fields = {name: Field(tuple(members), default) for name, (members, default) in fields.items()}
    node = Node(kind, tuple(map(tuple, parts)), fields, values)
    return node._replace(former=dict(*last)) if kind == "record" else node._replace(names=last)


class _Builder:
    """Collects the nodes of a schema."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self._records: dict[Any, Type] = {}

    def add(self, node: Node) -> Type:
        self.nodes.append(node)
        return (len(self.nodes) - 1,)

    def type(self, kind: Any) -> Type:
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if origin in (Annotated, Final):
            return self.type(arguments[0] if arguments else Any)
        if origin in (Union, UnionType, Sequence):
            return self._union_type(members_of(kind))
        if origin in CUSTOM_TYPES:
            return self.type(stored_type(kind))
        if field_names(origin) is not None or is_typeddict(origin):
            return self._record_type(kind)
        if (resolved := resolve_alias(kind)) is not kind:
            if kind not in self._records:
                self._records[kind] = self.add(Node("any"))  # in case it refers to itself
                self._records[kind] = self.type(resolved)
            return self._records[kind]
        return self.add(self._node(origin, arguments))

    def field(self, kind: Any, make_default: Callable[[], Any] | None) -> Field:
        if make_default is None:
            return Field(self.type(kind), None)
        with suppress(Exception):  # a factory may raise anything
            plain = CONVERTER.get_unstructure_hook(kind)
            first, second = (cbor2.dumps(plain(make_default())) for _ in range(2))
            if first == second:
                return Field(self.type(kind), first)
        return Field(self.type(kind), UNKNOWN_DEFAULT)

    def _union_type(self, members: Sequence[Any]) -> Type:
        tags = tags_of(members)
        wrappers = wrappers_of(members)
        positions: Type = ()
        for member in members:
            if member in wrappers:
                positions += self._wrapper_type(member, wrappers[member])
            else:
                positions += (
                    self._record_type(member, tags[member]) if member in tags else self.type(member)
                )
        return positions

    def _wrapper_type(self, kind: Any, tag: str) -> Type:
        """Describe a wrapped member of a union, as a record with one field."""
        if (kind, tag) not in self._records:
            (position,) = self._records[kind, tag] = self.add(Node("record"))
            self.nodes[position] = Node("record", fields={tag: self.field(kind, None)})
        return self._records[kind, tag]

    def _record_type(self, kind: Any, tag: str = "") -> Type:
        """Describe a class. Its tag in a union is one more required field."""
        if (kind, tag) in self._records:
            return self._records[kind, tag]
        origin = get_origin(kind) or kind
        (position,) = self._records[kind, tag] = self.add(Node("record"))
        hints = field_hints(origin)
        type_arguments = type_arguments_of(kind)
        fields = {tag: self.field(None, None)} if tag else {}
        for name, default in field_defaults(origin).items():
            field = self.field(substitute_type_vars(hints.get(name, Any), type_arguments), default)
            fields[name] = field._replace(from_factory=has_factory(origin, name))
        self.nodes[position] = Node("record", fields=fields, former=former_fields_of(origin))
        return (position,)

    def _node(self, origin: Any, arguments: tuple[Any, ...]) -> Node:
        if origin is Literal:
            return _choice_node("choice", arguments)
        if origin is None:
            return Node(NoneType.__name__)
        if is_untyped(origin) or not isinstance(origin, type):
            return Node("any")
        if issubclass(origin, Enum):
            node = _choice_node("flags" if issubclass(origin, Flag) else "choice", list(origin))
            return node._replace(names=[member.name for member in origin])
        if issubclass(origin, Mapping):
            return Node("dict", [self.type(argument) for argument in (*arguments, Any, Any)[:2]])
        if issubclass(origin, tuple):
            items = arguments or tuple(get_type_hints(origin).values())  # of a NamedTuple
            if not arguments and _mentions(items, origin):
                return Node("any")
            if items and Ellipsis not in items:
                names = getattr(origin, "_fields", ())
                return Node("tuple", [self.type(item) for item in items], names=names)
        if issubclass(origin, Collection) and not issubclass(origin, str | bytes | bytearray):
            return Node("list", [self.type(arguments[0] if arguments else Any)])
        return Node(origin.__name__)


def _mentions(annotations: Sequence[Any], kind: type) -> bool:
    return any(hint is kind or _mentions(get_args(hint), kind) for hint in annotations)


def _choice_node(kind: str, members: Sequence[Any]) -> Node:
    values = (member.value if isinstance(member, Enum) else member for member in members)
    return Node(kind, values=[cbor2.dumps(value, default=_as_text) for value in values])


def _as_text(encoder: cbor2.CBOREncoder, value: Any) -> None:
    encoder.encode(type(value).__name__)
