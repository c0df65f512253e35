"""Determines which member of a union an encoded value belongs to.

Classes are recognized by their fields, and by the values of `Literal` fields. Where that is not
possible, the encoding has one more key, the *tag*, which contains the name of the class. Any other
member, such as a date in a union with `str`, is *wrapped* if it would be ambiguous: it becomes a
map whose only key is its tag.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, lru_cache
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from types import GenericAlias, NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeVar, Union, get_args, get_origin
from uuid import UUID

import cbor2

from quorum._machine.local_errors import raise_if_local
from quorum._values.hooks import Hooks
from quorum._values.object_graph import DEPTH_MAX, SCALARS, difference, field_names
from quorum._values.records import field_defaults, field_hints, is_typeddict, resolve_alias
from quorumkit._net.strict_cbor import decode_network
from quorumkit._read_only import plain_class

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

_KEY_SETS_MAX: Final = 256
"""The maximum number of key sets for which a union caches the class."""

_SCALARS: Final = SCALARS | set(NATIVE_TYPES)

_NEVER_SCALAR: Final = (list, tuple, set, frozenset, deque, Decimal, time, timedelta)
"""Types whose encoding is never mistaken for a scalar or a class."""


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
                any(choice in other.literals.get(name, choices) for choice in choices)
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
    return tuple(dict.fromkeys(_members(kind)))


def _members(kind: Any) -> Iterator[Any]:
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is Annotated:
        yield from _members(arguments[0])
    elif origin in (Union, UnionType):
        for argument in arguments:
            yield from _members(argument)
    elif Sequence in (origin, kind):
        (item,) = arguments or (Any,)
        yield from (GenericAlias(list, item), GenericAlias(tuple, (item, ...)))
    elif (resolved := resolve_alias(kind)) is not kind:
        yield from _members(resolved)
    else:
        yield kind


def wrappers_of(members: Sequence[Any]) -> dict[Any, str]:
    """Return the tag of each member that is wrapped."""
    others = [member for member in members if not _is_scalar(member) and not _is_record(member)]
    if len(others) == 1 and not _is_ambiguous(others[0], members):
        return {}
    class_counts = Counter(map(_class_of, others))
    tags = {
        member: TAG_PREFIX
        + _name_of(member if class_counts[_class_of(member)] > 1 else _class_of(member))
        for member in others
    }
    if len(set(tags.values())) < len(tags):
        raise TypeError(f"two members of a union have equal names: {others}")
    return tags


def _name_of(kind: Any) -> str:
    """Return a name like `list[int]`. It is the same for `A | B` and `B | A`, which are equal."""
    if get_origin(kind) in (Annotated, Union, UnionType):
        return "|".join(sorted(map(_name_of, members_of(kind))))
    name = getattr(_class_of(kind), "__name__", None) or repr(kind)
    return f"{name}[{','.join(map(_name_of, get_args(kind)))}]" if get_args(kind) else name


def _is_ambiguous(member: Any, members: Sequence[Any]) -> bool:
    """Return whether the encoding of a member may look like that of a scalar or a class."""
    kind = _class_of(member)
    if is_typeddict(kind) or (isinstance(kind, type) and issubclass(kind, Mapping)):
        return any(map(_is_record, members))
    if kind in (Any, object, *_NEVER_SCALAR) or isinstance(kind, TypeVar):
        return False
    return any(_is_scalar(member) and member not in (NoneType, *NATIVE_TYPES) for member in members)


def tags_of(members: Sequence[Any]) -> dict[Any, str]:
    """Return the tag of each member that needs one; raise TypeError if two tags would be equal."""
    records = _records(members)
    tags = {
        record.member: f"{TAG_PREFIX}{_class_of(record.member).__name__}"
        for record in records
        if any(record.resembles(other) for other in records if other is not record)
    }
    if len(set(tags.values())) < len(tags):
        raise TypeError(f"two classes of a union have equal fields and equal names: {list(tags)}")
    return tags


def tagged(wrappers: Mapping[Any, str], tags: Mapping[Any, str], member: Any, plain: Any) -> Any:
    """Add the tag of a member to its converted value, if it needs one."""
    if member in wrappers:
        return {wrappers[member]: plain}
    return {tags[member]: None, **plain} if member in tags else plain


def needs_hooks(kind: Any) -> bool:
    """Return whether this type stands for a union that is not left to cattrs."""
    is_union = (get_origin(kind) or kind) in (Union, UnionType, Sequence)
    return is_union and sum(member is not NoneType for member in members_of(kind)) > 1


def union_hooks(kind: Any, hooks_of: Callable[[Any], Hooks]) -> Hooks:
    """Return the conversions of a union. `hooks_of` is called at their first use."""
    union = _Union(kind, cache(hooks_of))
    return Hooks(union.plain, union.typed)


class _Union:
    """Converts the values of one union."""

    def __init__(self, kind: Any, hooks_of: Callable[[Any], Hooks]) -> None:
        members = members_of(kind)
        self._kind = kind
        self._hooks_of = hooks_of
        self._records = _records(members)
        self._tags = tags_of(members)
        self._wrappers = wrappers_of(members)
        self._members_by_tag = {tag: member for member, tag in self._wrappers.items()}
        self._scalars = {member for member in members if member in _SCALARS}
        if float in self._scalars:
            self._scalars.add(int)
        if int in self._scalars:
            self._scalars.add(bool)
        self._literals = [
            value for member in members if _is_scalar(member) for value in get_args(member)
        ]
        self._non_scalars = sorted(
            (member for member in members if not _is_scalar(member)), key=_name_of
        )
        self._untagged_members = [
            member
            for member in self._non_scalars
            if not _is_record(member) and member not in self._wrappers
        ]
        classes = Counter(map(_class_of, self._non_scalars))
        self._by_class = {
            _class_of(it): it for it in self._non_scalars if classes[_class_of(it)] == 1
        }
        self._keys = {*self._tags.values(), *(name for it in self._records for name in it.fields)}
        self._has_literals = any(record.literals for record in self._records)
        self._record_by_keys = lru_cache(_KEY_SETS_MAX)(
            lambda keys: self._record_for(dict.fromkeys(keys))
        )

    def plain(self, value: Any) -> Any:
        member = self._by_class.get(plain_class(value))
        if member is None:
            if self._is_own_scalar(value):
                return value
            member = self._member_for(value)
        return tagged(self._wrappers, self._tags, member, self._hooks_of(member).plain(value))

    def typed(self, plain: Any) -> Any:
        if plain.__class__ is dict or isinstance(plain, Mapping):
            if len(plain) == 1 and (tag := next(iter(plain))) in self._members_by_tag:
                return self._hooks_of(self._members_by_tag[tag]).typed(plain[tag])
            if (member := self._known_record_for(plain)) is not None:
                if tag := self._tags.get(member):
                    plain = {name: value for name, value in plain.items() if name != tag}
                return self._hooks_of(member).typed(plain)
        elif self._is_own_scalar(scalar := decode_network(plain)):
            return scalar
        if not self._untagged_members:
            raise TypeError(f"{plain!r:.100} is no value of {self._kind}")
        return self._hooks_of(self._untagged_members[0]).typed(plain)

    def _known_record_for(self, plain: Mapping[str, Any]) -> Any:
        """Return `_record_for`, from a cache if the answer depends only on known keys."""
        if self._has_literals or not self._keys.issuperset(plain):
            return self._record_for(plain)
        return self._record_by_keys(tuple(plain))

    def _record_for(self, plain: Mapping[str, Any]) -> Any:
        """Return the class that an encoded value belongs to, or None."""
        for member, tag in self._tags.items():
            if tag in plain:
                return member
        candidates = [
            record
            for record in self._records
            if record.member not in self._tags and record.fits(plain)
        ]
        best = max(candidates, key=lambda record: len(plain.keys() & record.fields), default=None)
        return best and best.member

    def _is_own_scalar(self, value: Any) -> bool:
        kind = type(value)
        return kind in self._scalars or (kind in SCALARS and value in self._literals)

    def _member_for(self, value: Any) -> Any:
        """Return the first member that keeps the value, preferably of exactly its class."""
        exact = [member for member in self._non_scalars if _class_of(member) is plain_class(value)]
        return next(
            (
                member
                for member in exact or self._non_scalars
                if self._survives_round_trip(member, value)
            ),
            Any,
        )

    def _survives_round_trip(self, member: Any, value: Any) -> bool:
        hooks = self._hooks_of(member)
        try:
            copy = hooks.typed(cbor2.loads(cbor2.dumps(hooks.plain(value))))
            return difference(value, copy, DEPTH_MAX) is None
        except Exception as error:  # noqa: BLE001 - the value is of another member
            raise_if_local(error)
            return False


def _is_scalar(member: Any) -> bool:
    """Return whether the values of a member are encoded as they are."""
    if get_origin(member) is Literal:
        return SCALARS.issuperset(map(type, get_args(member)))
    return member in _SCALARS


def _class_of(member: Any) -> Any:
    return get_origin(member) or member


def _is_record(member: Any) -> bool:
    return field_names(_class_of(member)) is not None


def _records(members: Sequence[Any]) -> list[_Record]:
    records = []
    for member in filter(_is_record, members):
        defaults = field_defaults(_class_of(member))
        hints = field_hints(_class_of(member))
        literals = {
            name: [
                choice.value if isinstance(choice, Enum) else choice
                for choice in get_args(hints[name])
            ]
            for name in defaults
            if get_origin(hints.get(name)) is Literal
        }
        required = {name for name, default in defaults.items() if default is None}
        records.append(_Record(member, defaults.keys(), required, literals))
    return records
