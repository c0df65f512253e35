"""Tells the members of a union apart in encoded values.

Classes are recognized by their fields, and by the values of `Literal` fields. Where that is not
possible, the encoding has one more key, the *tag*, which contains the name of the class.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum
from functools import cache
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_args, get_origin
from uuid import UUID

from quorum.objects.hooks import Hooks
from quorum.objects.object_graph import field_names
from quorum.objects.records import field_defaults, field_hints

TAG_PREFIX: Final = "="
"""The beginning of a tag. No field has such a name."""

NATIVE_TYPES: Final = (
    UUID,
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
"""Types that CBOR itself encodes, and that cattrs does not know."""


class _Record(NamedTuple):
    """The fields by which the decoder recognizes one member of a union."""

    member: Any
    fields: Collection[str]
    required: set[str]
    literals: Mapping[str, Sequence[Any]]

    def resembles(self, other: _Record) -> bool:
        """Return whether an encoded value could belong to both classes."""
        return (
            self.required.issubset(other.fields)
            and other.required.issubset(self.fields)
            and all(
                any(each in other.literals.get(name, choices) for each in choices)
                for name, choices in self.literals.items()
            )
        )

    def fits(self, plain: Mapping[str, Any]) -> bool:
        """Return whether an encoded value has the required fields and the literals of the class."""
        return self.required <= plain.keys() and all(
            plain[name] in choices for name, choices in self.literals.items() if name in plain
        )


def members_of(kind: Any) -> tuple[Any, ...]:
    """Return the members of a union; any other type is its own only member."""
    if get_origin(kind) is Annotated:
        return members_of(get_args(kind)[0])
    if get_origin(kind) in (Union, UnionType):
        return tuple(member for each in get_args(kind) for member in members_of(each))
    return (kind,)


def tags_of(members: Sequence[Any]) -> dict[Any, str]:
    """Return the tag of each member that needs one; raise TypeError if two tags would be equal."""
    records = _records(members)
    tags = {
        one.member: f"{TAG_PREFIX}{_class_of(one.member).__name__}"
        for one in records
        if any(one.resembles(other) for other in records if other is not one)
    }
    if len(set(tags.values())) < len(tags):
        raise TypeError(f"two classes of a union have equal fields and equal names: {list(tags)}")
    return tags


def needs_hooks(kind: Any) -> bool:
    """Return whether this is a union that is not left to cattrs."""
    members = [each for each in members_of(kind) if each is not NoneType]
    return (
        get_origin(kind) in (Union, UnionType)
        and len(members) > 1
        and any(each in NATIVE_TYPES or _is_record(each) for each in members)
    )


def union_hooks(kind: Any, hooks_of: Callable[[Any], Hooks]) -> Hooks:
    """Return the conversions of a union. `hooks_of` is called at their first use."""
    members, hooks_of = members_of(kind), cache(hooks_of)
    records, tags = _records(members), tags_of(members)
    by_class = {_class_of(each.member): each.member for each in records}
    native = {each for each in members if each in (*NATIVE_TYPES, NoneType)}
    others = tuple(each for each in members if each not in native and not _is_record(each))

    def to_plain(value: Any) -> Any:
        member = by_class.get(type(value), Any)
        plain = hooks_of(member).plain(value)
        return {tags[member]: None, **plain} if member in tags else plain

    def to_typed(plain: Any) -> Any:
        if type(plain) in native:
            return plain
        if isinstance(plain, Mapping):
            for member, tag in tags.items():
                if tag in plain:
                    return hooks_of(member).typed({k: v for k, v in plain.items() if k != tag})
            if fitting := [one for one in records if one.member not in tags and one.fits(plain)]:
                best = max(fitting, key=lambda one: len(plain.keys() & one.fields))
                return hooks_of(best.member).typed(plain)
        if not others:
            raise TypeError(f"{plain!r:.100} is no value of {kind}")
        return hooks_of(Union[others]).typed(plain)  # noqa: UP007 - made from a tuple

    return Hooks(to_plain, to_typed)


def _class_of(member: Any) -> Any:
    return get_origin(member) or member


def _is_record(member: Any) -> bool:
    return field_names(_class_of(member)) is not None


def _records(members: Sequence[Any]) -> list[_Record]:
    records = []
    for member in filter(_is_record, members):
        defaults, hints = field_defaults(_class_of(member)), field_hints(_class_of(member))
        literals = {
            name: [each.value if isinstance(each, Enum) else each for each in get_args(hints[name])]
            for name in defaults
            if get_origin(hints.get(name)) is Literal
        }
        required = {name for name, default in defaults.items() if default is None}
        records.append(_Record(member, defaults.keys(), required, literals))
    return records
