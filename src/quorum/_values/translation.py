"""Translates encoded values from one release's schema to another's.

A translation loses no data, unless the user has declared that it may:

- A field that the target does not know is omitted if it holds its default. A reader that knows the
  field fills that default in again.
- A field is renamed or dropped as `@former_fields` declares.
- Any other value is kept if it means the same in the target. Otherwise it is `Untranslatable`.

Compatibility between two releases thus depends on the values, not on the types alone. All values
here are *plain*: converted to the types that CBOR supports, but not yet encoded.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import Any, Final, Literal, NamedTuple, TypeVar

import cbor2

from quorum._values.cattrs_types import from_other_release
from quorum._values.column_format import Column, read_plain, with_sizes
from quorum._values.everyday_values import DEFAULTDICT, DEQUE, is_mismatch, label_of
from quorum._values.pydantic_models import FIELDS_SET_KEY
from quorum._values.records import as_key
from quorum._values.schema import Field, Node, Schema, Type
from quorumkit._net.strict_cbor import load_strict, load_values

T = TypeVar("T")

SCHEMA_BYTES_MAX: Final = 32 * 1024
EXTRA_WIDTH_MAX: Final = 256
"""The limits of a client's schema, which bound the time of a translation; see `_width`."""

_SCALARS: Final[dict[str, type | tuple[type, ...]]] = {
    "NoneType": type(None),
    "bool": bool,
    "int": int,
    "float": (int, float),
    "str": str,
    "bytes": bytes,
}
_SEQUENCES: Final = (list, tuple, set, frozenset)
_UNKNOWN: Final = Node("any")
_NO_FIELD: Final = Field((), None)


_ROWS: Final = "_rows"
"""The only field of a `Table`."""

_ABSENT: Final = object()


class Untranslatable(ValueError):
    """The target schema cannot represent a value, or needs a field that the value lacks."""

    def __init__(self, value: Any, field: str = "") -> None:
        super().__init__()
        self.value = value
        self.field = field
        """The name of the field, if only one of the schemas has it."""
        self.path = field and f".{field}"
        """The path of the value, like `.jobs[3].priority`."""

    @property
    def is_absent(self) -> bool:
        """True if the target needs a field for which there is neither a value nor a default."""
        return self.value is _ABSENT

    def without_values(self) -> Untranslatable:
        """Return a copy that a log may show. It hides keys too, which may be secrets."""
        redacted = Untranslatable(self.value if self.is_absent else ..., self.field)
        redacted.path = re.sub(r"(?s)\[.*\]", "[...]", self.path)
        return redacted

    def __repr__(self) -> str:
        return f"an unknown value, {self}"

    def __str__(self) -> str:
        path = f"`{self.path.removeprefix('.'):.100}`"
        value = "..." if self.value is ... else repr(self.value)
        return f"no value for {path}" if self.is_absent else f"{path} = {value:.100}"


class Purpose(Enum):
    """Why a value is translated. This decides what happens to fields that only one schema has."""

    REQUEST = auto()
    """A server reads a client's call. Any default will do, because the log gets its value."""
    READ = auto()
    """A server reads stored data. All servers must fill in the same, so defaults must be fixed."""
    WRITE = auto()
    """A server stores data.

    It adds the target's fields that it lacks, with their fixed defaults.
    """
    REPLY = auto()
    """A server answers a client whose release it does not know. Source and target are the same.

    A renamed field is sent under its former names too. The client ignores the names that it lacks.
    """
    ANSWER = auto()
    """A caller reads a result, and has no use for the fields that it does not know."""


class Difference(NamedTuple):
    """Something in the source schema that is not in the target."""

    path: str
    kind: Literal[
        "field",
        "required field",
        "renamed",
        "dropped",
        "absent",
        "default",
        "member",
        "value",
        "type",
        "order",
        "table",
    ]
    """A `field` is only in the source, and has a fixed default.

    A `renamed` or `dropped` field is declared with `@former_fields`. An `absent` field is only in
    the target. A `member` belongs to an enum or a union. `value` means that a member of an enum has
    another value. A `table` is a dict in the other schema.
    """
    fields: tuple[Field, Field] | None = None
    """The field in the source and in the target, if its `default` differs."""


class Translator:
    """Translates values of the source schema to the target. An answer has no source schema."""

    def __init__(
        self, source: Schema | None, target: Schema, purpose: Purpose = Purpose.REQUEST
    ) -> None:
        self._source = source or Schema((), ())
        self._target = target
        self._purpose = purpose = Purpose.ANSWER if source is None else purpose
        self._drops_unknown_fields = purpose is Purpose.ANSWER
        self._fills_defaults = purpose is Purpose.WRITE
        self._unchanged_cache: dict[tuple[Type, Type], bool] = {}

    def translate(self, value: Any) -> Any:
        """Return the value as the target would write it, or raise `Untranslatable`."""
        return self._translate(value, self._source.root, self._target.root)

    def translate_column(self, column: Column) -> Column:
        """Like `translate`, for the column of one value. The source may only have more fields."""
        return self._translate_column(column, 1, self._source.root, self._target.root)

    def differences(self) -> list[Difference]:
        """Return everything that the source has and the target lacks."""
        found = self._differences(self._source.root, self._target.root, "", set())
        return [diff for diff in found if not (diff.fields and self._same_default(*diff.fields))]

    # Values.

    def _translate(self, value: Any, source: Type, target: Type) -> Any:
        if self._is_unchanged(source, target) or is_mismatch(value):
            return value
        if label_of(value) in (DEQUE, DEFAULTDICT):
            return self._translate_labelled(value, source, target)
        if value is not None and (
            rows := _rows_type_if_dict_to_table(self._source, source, self._target, target)
        ):
            if None in value.values():  # a table has no such rows
                raise Untranslatable(None)
            return {_ROWS: self._translate(value, source, rows)}
        if value is not None and (
            rows := _rows_type_if_dict_to_table(self._target, target, self._source, source)
        ):
            return self._translate(value[_ROWS], rows, target)
        ours = _match(self._source, source, value) or _UNKNOWN
        theirs = _match(self._target, target, value) or self._record_for(value, source, target)
        opaque = _opaque_kinds(self._source, source) if ours is _UNKNOWN else set()
        if opaque & _opaque_kinds(self._target, target):
            return value  # a date, for instance
        if theirs is None and ours is _UNKNOWN and self._drops_unknown_fields:
            return value
        if (
            theirs is None
            or (opaque and theirs.kind != "any")
            or _is_reordered(ours, theirs, value)
        ):
            raise Untranslatable(value)
        parts = ours.parts if ours.kind == theirs.kind else [()] * len(theirs.parts)
        match theirs.kind:
            case "record":
                return self._translate_record(value, ours, theirs)
            case "list":
                pairs = enumerate(value)
                return [
                    self._translate_part(at, item, parts[0], theirs.parts[0]) for at, item in pairs
                ]
            case "tuple":
                items = zip(value, parts, theirs.parts, strict=True)
                return [self._translate_part(at, *item) for at, item in enumerate(items)]
            case "dict":
                keys = [
                    self._as_key(self._translate_part([k], k, parts[0], theirs.parts[0]))
                    for k in value
                ]
                values = [
                    self._translate_part([k], v, parts[1], theirs.parts[1])
                    for k, v in value.items()
                ]
                return dict(zip(keys, values, strict=True))
            case _:
                return value

    def _as_key(self, plain: Any) -> Any:
        is_untrusted = self._purpose is Purpose.REQUEST
        return load_values(cbor2.dumps(plain), immutable=True) if is_untrusted else as_key(plain)

    def _translate_labelled(
        self, value: Mapping[str, Any], source: Type, target: Type
    ) -> dict[str, Any]:
        """Translate a `deque` with its `maxlen`, or a `defaultdict` with its default value."""
        ((label, (option, items)),) = value.items()
        if label == DEFAULTDICT:
            ours = _match(self._source, source, items) or _UNKNOWN
            theirs = _match(self._target, target, items) or _UNKNOWN
            if theirs.kind == "dict":
                option = self._translate(option, (*ours.parts, (), ())[1], theirs.parts[1])
        return {label: [option, self._translate(items, source, target)]}

    def _record_for(self, value: Any, source: Type, target: Type) -> Node | None:
        """Return the target's class for a record that lacks a required field of it, if any.

        The required field may only have been renamed. If it is really missing, `_translate_record`
        raises an error that names it.
        """
        if not isinstance(value, Mapping):
            return None
        ours = _match(self._source, source, value)
        candidates = _records(self._target, target)
        for theirs in candidates:
            if _fits(
                theirs, {_target_field_name(theirs, ours or _UNKNOWN, name): None for name in value}
            ):
                return theirs
        is_same_class = len(candidates) == len(_records(self._source, source)) == 1
        return candidates[0] if is_same_class and ours and ours.kind == "record" else None

    def _translate_record(
        self, value: Mapping[str, Any], ours: Node, theirs: Node
    ) -> dict[str, Any]:
        fields = {}
        others = {}
        for name, item in value.items():
            source, default, _ = ours.fields.get(name, _NO_FIELD)
            if (new_name := _target_field_name(theirs, ours, name)) in theirs.fields:
                fields[new_name] = self._translate_part(
                    name, item, source, theirs.fields[new_name].type
                )
            elif name == FIELDS_SET_KEY:
                fields_set = (_target_field_name(theirs, ours, field_name) for field_name in item)
                if kept_fields := sorted(
                    field_name
                    for field_name in fields_set
                    if field_name in theirs.fields or FIELDS_SET_KEY in field_name
                ):
                    others[name] = kept_fields
            elif ours.kind == "record" and name not in ours.fields:
                others[name] = item  # not a field, like the shared places that 0.9 logged
            elif not (self._drops_field(theirs, name) or cbor2.dumps(item) == default):
                raise Untranslatable(item, name if isinstance(name, str) else "")
        for name, default in self._absent_fields(ours, theirs).items():
            if name not in fields:
                if not default:
                    raise Untranslatable(_ABSENT, name)
                fields[name] = cbor2.loads(default)  # noqa: TID251 - from a server's schema
        others |= {old: fields[new] for old, new in self._aliases(ours) if new in fields}
        return {name: fields[name] for name in theirs.fields if name in fields} | others

    def _aliases(self, ours: Node) -> list[tuple[str, str]]:
        """Return the former names that a reply adds to a record, each with the present name."""
        renamed = ours.former.items() if self._purpose is Purpose.REPLY else ()
        return [(old, new) for old, new in renamed if new is not None]

    def _drops_field(self, theirs: Node, name: str) -> bool:
        """Return whether a field that the target lacks is left out, whatever value it has."""
        return self._drops_unknown_fields or (
            name in theirs.former and self._purpose is not Purpose.WRITE
        )

    def _absent_fields(self, ours: Node, theirs: Node) -> dict[str, bytes | None]:
        """Return the fields that only the target has, with their defaults.

        Fields that the reader of the value will fill in itself are left out.
        """
        if self._purpose not in (Purpose.READ, Purpose.WRITE) or ours.kind != "record":
            return {}
        known = {_target_field_name(theirs, ours, name) for name in ours.fields}
        return {
            name: field.default
            for name, field in theirs.fields.items()
            if name not in known and (self._fills_defaults or not field.default)
        }

    def _translate_part(
        self, step: str | int | list[Any], value: Any, source: Type, target: Type
    ) -> Any:
        """Translate a field (by its name), an item (by its position), or a key (in a list)."""
        try:
            return self._translate(value, source, target)
        except Untranslatable as error:
            text = f".{step}" if isinstance(step, str) else f"[{str(step).strip('[]')}]"
            error.path = text + error.path
            raise

    def _is_unchanged(self, source: Type, target: Type) -> bool:
        """Return True if no value of this type needs a translation, so that it can be skipped."""
        known = self._unchanged_cache.get((source, target))
        if known is None:
            differences = self._differences(source, target, "", set())
            known = bool(source) and all(diff.kind == "default" for diff in differences)
            self._unchanged_cache[source, target] = known
        return known

    # Columns.

    def _translate_column(self, column: Column, size: int, source: Type, target: Type) -> Column:
        if self._is_unchanged(source, target):
            return column
        ours = self._source.only_node(source)
        theirs = self._target.only_node(target)
        match column:
            case ["optional", flags, present]:
                return [
                    "optional",
                    flags,
                    self._translate_column(present, sum(flags), source, target),
                ]
            case ["lists" | "dicts" as kind, lengths, *parts] if ours.parts and theirs.parts:
                sized_parts = (with_sizes(packed, read_plain(lengths, size)) for packed in parts)
                translated = (
                    [self._translate_column(*block, our_part, their_part) for block in blocks]
                    for blocks, our_part, their_part in zip(
                        sized_parts, ours.parts, theirs.parts, strict=True
                    )
                )
                return [kind, lengths, *translated]
            case ["records", fields] if ours.fields and theirs.fields:
                return ["records", self._field_columns(fields, size, ours, theirs)]
        return [
            "rows",
            [self._translate(value, source, target) for value in read_plain(column, size)],
        ]

    def _field_columns(
        self, fields: Mapping[str, Column], size: int, ours: Node, theirs: Node
    ) -> dict[str, Column]:
        kept_columns = {}
        for name, column in fields.items():
            source, default, _ = ours.fields.get(name, _NO_FIELD)
            if name in theirs.fields:
                kept_columns[name] = self._translate_column(
                    column, size, source, theirs.fields[name].type
                )
            elif name == FIELDS_SET_KEY:
                kind, distinct, numbers = column
                kept_columns[name] = [
                    kind,
                    [sorted(theirs.fields.keys() & names) for names in distinct],
                    numbers,
                ]
            else:
                for value in read_plain(column, size):
                    if cbor2.dumps(value) != default:
                        raise Untranslatable(value, name)
        return kept_columns

    # Types.

    def _differences(
        self, source: Type, target: Type, path: str, seen: set[tuple[int, int]]
    ) -> Iterator[Difference]:
        if any(self._target.nodes[position].kind == "any" for position in target):
            return
        our_rows = _rows_type_if_dict_to_table(self._target, target, self._source, source)
        their_rows = _rows_type_if_dict_to_table(self._source, source, self._target, target)
        if our_rows or their_rows:
            yield Difference(path, "table")
            source = _with_rows(self._source, source, our_rows)
            target = _with_rows(self._target, target, their_rows)
        pairs = [(position, self._counterpart(position, source, target)) for position in source]
        for position, counterpart in pairs:
            if counterpart is None:
                is_union = any(found is not None for _, found in pairs)
                yield Difference(path, "member" if is_union else "type")
            elif (position, counterpart) not in seen:
                seen.add((position, counterpart))
                ours = self._source.nodes[position]
                theirs = self._target.nodes[counterpart]
                yield from self._node_differences(ours, theirs, path, seen)

    def _node_differences(
        self, ours: Node, theirs: Node, path: str, seen: set[tuple[int, int]]
    ) -> Iterator[Difference]:
        if not set(ours.values) <= set(theirs.values):
            yield Difference(path, "member")
        values = dict(zip(theirs.names, theirs.values, strict=False))
        pairs = zip(ours.names, ours.values, strict=False)
        if any(values.get(name, value) != value for name, value in pairs):
            yield Difference(path, "value")
        if ours.kind == "tuple" and _is_reordered(ours, theirs, None):
            yield Difference(path, "type")
        shared = [name for name in ours.fields if name in theirs.fields]
        if shared != [name for name in theirs.fields if name in ours.fields]:
            yield Difference(path, "order")
        for source, target in zip(ours.parts, theirs.parts, strict=True):
            yield from self._differences(source, target, f"{path}[...]", seen)
        for _, name in self._aliases(ours):
            yield Difference(f"{path}.{name}", "renamed")
        for name in self._absent_fields(ours, theirs):
            yield Difference(f"{path}.{name}", "absent")
        for name, field in ours.fields.items():
            inner = f"{path}.{name}"
            new_name = _target_field_name(theirs, ours, name)
            if (other := theirs.fields.get(new_name)) is None:
                undeclared: Any = "field" if field.default else "required field"
                yield Difference(inner, "dropped" if name in theirs.former else undeclared)
                continue
            if new_name != name:
                yield Difference(inner, "renamed")
            if other.default not in (None, field.default):
                yield Difference(inner, "default", (field, other))
            yield from self._differences(field.type, other.type, inner, seen)

    def _same_default(self, ours: Field, theirs: Field) -> bool:
        """Return True if the defaults differ only by new fields of a nested class."""
        if not ours.default:
            return False
        try:
            default = self._translate(cbor2.loads(ours.default), ours.type, theirs.type)  # noqa: TID251 - only servers' defaults are compared
        except Untranslatable:
            return False
        return cbor2.dumps(default) == theirs.default

    def _counterpart(self, position: int, source: Type, target: Type) -> int | None:
        """Return the target's member that has the same class or container type as this member."""
        other = _most_similar(self._source.nodes[position], self._target, target)
        if other is None or self._source.nodes[position].kind != "record":
            return other
        return (
            other
            if _most_similar(self._target.nodes[other], self._source, source) == position
            else None
        )


def read_answer(plain: Any, typed: Callable[[Any], T], schema: Callable[[], Schema]) -> T:
    """Convert an answer, which may be from a newer release than the reader's own `schema`.

    Unknown fields are then left out, and an enum gets an object for each unknown member.
    """
    try:
        return typed(plain)
    except Exception:  # noqa: BLE001 - translate first; a real error is then raised again
        with from_other_release():
            return typed(Translator(None, schema()).translate(plain))


def read_request(plain: Any, sender: bytes, own: Schema) -> Any:
    """Translate a request from the encoded schema of its sender; raise ValueError if it cannot be.

    So a client may have new fields before the server has, as long as they have their defaults.
    """
    if sender == own.encoded:
        return plain
    if len(sender) > SCHEMA_BYTES_MAX:
        return plain  # too large to translate, so any new fields will be refused
    theirs = Schema.from_plain(load_strict(sender))
    if theirs.width > own.width + EXTRA_WIDTH_MAX:
        return plain
    return Translator(theirs, own).translate(plain)


def _rows_type_if_dict_to_table(
    mapping_schema: Schema, mapping: Type, table_schema: Schema, table: Type
) -> Type:
    """If the first type is a dict and the second one a `Table`, return the type of its rows."""
    fields = table_schema.only_node(table).fields
    is_pair = fields.keys() == {_ROWS} and mapping_schema.only_node(mapping).kind == "dict"
    return fields[_ROWS].type if is_pair else ()


def _with_rows(schema: Schema, members: Type, rows: Type) -> Type:
    """Return a type in which `rows`, if any, take the place of their table."""
    others = tuple(position for position in members if schema.nodes[position].kind != "record")
    return rows + others if rows else members


def _target_field_name(theirs: Node, ours: Node, name: str) -> str:
    """Return the name that the target has for a field, which either release may have renamed."""
    if name in theirs.fields:
        return name
    older = (old for old, new in ours.former.items() if new == name and old in theirs.fields)
    return theirs.former.get(name) or next(older, name)


def _is_reordered(ours: Node, theirs: Node, value: Any) -> bool:
    """Return whether the target would misread a value, because members or items were reordered."""
    if ours.kind != theirs.kind or not ours.names:
        return False
    if ours.kind == "tuple":
        pairs = list(zip(ours.names, theirs.names, strict=False))
    else:
        target_names = dict(zip(theirs.values, theirs.names, strict=False))
        members = zip(ours.names, ours.values, strict=True)
        pairs = [
            (name, target_names.get(member_value, name))
            for name, member_value in members
            if _has_member(ours, value, member_value)
        ]
    return any(old != new and (old in theirs.names or new in ours.names) for old, new in pairs)


def _has_member(enum: Node, value: Any, member: bytes) -> bool:
    """Return whether a value is this member of an enum, or has it among its flags."""
    if enum.kind == "flags":
        return bool(value & load_values(member))
    return member == cbor2.dumps(value)


def _records(schema: Schema, members: Type) -> list[Node]:
    return [node for position in members if (node := schema.nodes[position]).kind == "record"]


def _most_similar(node: Node, schema: Schema, members: Type) -> int | None:
    def similarity(position: int) -> tuple[int, int, int]:
        other = schema.nodes[position]
        shared = node.fields.keys() & other.fields.keys()
        defaults = sum(node.fields[name].default == other.fields[name].default for name in shared)
        return len(shared) + len({*node.values} & {*other.values}), defaults, -len(other.fields)

    shape = node.kind, len(node.parts)
    candidates = [
        at for at in members if (schema.nodes[at].kind, len(schema.nodes[at].parts)) == shape
    ]
    return max(candidates, key=similarity, default=None)


def _match(schema: Schema, members: Type, value: Any) -> Node | None:
    """Return the type's member that fits a value, preferring the record with the most fields."""
    nodes = [schema.nodes[position] for position in members]
    nodes = [node for node in nodes if _fits(node, value)]
    if len(nodes) > 1 and isinstance(value, Mapping):
        nodes = [node for node in nodes if _has_tags(schema, node, value)]
        nodes.sort(key=lambda node: (-len(node.fields.keys() & value.keys()), len(node.fields)))
    return nodes[0] if nodes else None


def _fits(node: Node, value: Any) -> bool:
    """Return whether a value has the outer form that a node describes."""
    match node.kind:
        case "record":
            required = (name for name, field in node.fields.items() if field.default is None)
            return isinstance(value, Mapping) and all(name in value for name in required)
        case "dict":
            return isinstance(value, Mapping)
        case "list":
            return isinstance(value, _SEQUENCES)
        case "tuple":
            return isinstance(value, list | tuple) and len(value) == len(node.parts)
        case "choice":
            return cbor2.dumps(value) in node.values
        case "flags":
            return isinstance(value, int) and not value & ~sum(map(load_values, node.values))
        case kind:
            return kind == "any" or isinstance(value, _SCALARS.get(kind, ()))


def _has_tags(schema: Schema, node: Node, value: Mapping[str, Any]) -> bool:
    """Return whether the `Literal` fields match. They may discriminate a union's records."""
    for name, field in node.fields.items():
        choices: Sequence[Node] = [schema.nodes[position] for position in field.type]
        is_tag = name in value and all(choice.kind == "choice" for choice in choices)
        if is_tag and not any(_fits(choice, value[name]) for choice in choices):
            return False
    return True


def _opaque_kinds(schema: Schema, members: Type) -> set[str]:
    """Return the scalar types that are encoded as a different type, such as dates."""
    nodes = (schema.nodes[position] for position in members)
    kinds = {node.kind for node in nodes if not (node.parts or node.fields or node.values)}
    return kinds - {*_SCALARS, "any", "record"}
