"""Describes and converts pydantic models without importing pydantic.

A model is a record, like a dataclass. It was validated on construction, and is copied field by
field without its validators, serializers and aliases: they may change a value a second time, read
the clock, or reject in a later release what the log already contains.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from functools import cache, partial
from inspect import get_annotations
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from pathlib import PurePath
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from quorum._values.hooks import Hooks
from quorumkit._caching import per_type

_EXTRA: Final = "__pydantic_extra__"
"""The attribute with the undeclared values of a model that allows them. It counts as a field."""

FIELDS_SET_KEY: Final = "*"
"""The key for the optional fields in `model_fields_set`, which `exclude_unset` depends on."""

_CHECKED_TYPES: Final[dict[str, Any]] = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    "EmailStr": str,
    "Json": Any,
    "IPvAnyAddress": IPv4Address | IPv6Address,
    "IPvAnyInterface": IPv4Interface | IPv6Interface,
    "IPvAnyNetwork": IPv4Network | IPv6Network,
}
"""Classes of pydantic that only check a value, each with the type that the value has."""

_writes_fields_set: ContextVar[bool] = ContextVar("writes_fields_set", default=True)


@contextmanager
def values_only() -> Iterator[None]:
    """Leave `model_fields_set` out, for a digest: it may name fields that another release lacks."""
    token = _writes_fields_set.set(False)
    try:
        yield
    finally:
        _writes_fields_set.reset(token)


def writes_fields_set() -> bool:
    """Return False within `values_only`."""
    return _writes_fields_set.get()


def with_fields_set(plain: dict[str, Any], model: Any, required: set[str]) -> dict[str, Any]:
    """Record in a model's converted fields which optional fields were set explicitly."""
    fields_set = model.model_fields_set - required
    return (
        plain | {FIELDS_SET_KEY: sorted(fields_set)}
        if fields_set and writes_fields_set()
        else plain
    )


def without_fields_set(plain: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a model that another release wrote, for a class that is not a model."""
    return {name: value for name, value in plain.items() if name != FIELDS_SET_KEY}


def is_model(kind: Any) -> bool:
    """Return whether this is a subclass of pydantic's `BaseModel`."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(kind, type) and issubclass(kind, pydantic.BaseModel)


@per_type
def is_simple_model(kind: Any) -> bool:
    """Return True for a model that has only its fields, and runs no code in `model_construct`."""
    return (
        not (kind.__pydantic_post_init__ or kind.__pydantic_root_model__)
        and kind.model_config.get("extra") != "allow"
        and kind.__new__ is object.__new__
        and _is_from_pydantic(kind.model_construct)
    )


@per_type
def required_fields(kind: Any) -> set[str]:
    """Return the names of the fields that have no default."""
    return {name for name, default in model_defaults(kind).items() if default is None}


def model_maker(kind: Any) -> Callable[[dict[str, Any], set[str]], Any]:
    """Return a function that makes a model from its values and its `model_fields_set`."""
    if kind.model_config.get("table"):
        return partial(_make_sqlmodel_row, kind)
    names = list(kind.model_fields)
    is_simple = is_simple_model(kind)

    def make(values: dict[str, Any], fields_set: set[str]) -> Any:
        if not is_simple or list(values) != names:
            return kind.model_construct(_fields_set=fields_set, **values)
        # `model_construct` takes four times as long, because it looks for aliases and defaults.
        model = object.__new__(kind)
        object.__setattr__(model, "__dict__", values)
        object.__setattr__(model, "__pydantic_fields_set__", fields_set)
        object.__setattr__(model, "__pydantic_extra__", None)
        object.__setattr__(model, "__pydantic_private__", None)
        return model

    return make


def model_types(kind: Any) -> dict[str, Any]:
    """Return the type of each field."""
    kind.model_rebuild(raise_errors=False)  # resolves annotations that are strings
    types = {name: _stored_type(kind, field) for name, field in kind.model_fields.items()}
    if kind.model_config.get("extra") == "allow":
        types[_EXTRA] = _extra_type(kind)
    return types


def _extra_type(kind: Any) -> Any:
    """Return the type of the undeclared values, which a model may annotate."""
    for base in kind.__mro__:
        if not _is_from_pydantic(base) and (hint := get_annotations(base).get(_EXTRA)):
            holder = type("Holder", (), {"__annotations__": {_EXTRA: hint}})
            return get_type_hints(holder, vars(sys.modules[base.__module__]))[_EXTRA]
    return dict[str, Any]


def _stored_type(kind: Any, field: Any) -> Any:
    """Return the type of the values that a field can really hold.

    That may be wider than its annotation, because of `use_enum_values` or an unvalidated default.
    """
    annotation = field.annotation
    if kind.model_config.get("use_enum_values"):
        annotation = _with_enum_values(annotation)
    default = type(field.default)  # pydantic does not validate defaults, as in `name: str = None`
    if (default is NoneType and annotation is not Any) or _default_has_other_type(
        default, annotation
    ):
        return Union[annotation, default]  # noqa: UP007 - not every annotation has `|`
    return annotation


def _default_has_other_type(default: type, annotation: Any) -> bool:
    """Return True for a number or a string in place of an object, as in `price: Decimal = 0`."""
    objects = (Decimal, PurePath, Enum, date, timedelta)
    is_object = isinstance(annotation, type) and issubclass(annotation, objects)
    return is_object and default in (int, float, str)


def _with_enum_values(kind: Any) -> Any:
    """Return an annotation in which each enum also admits the values of its members."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is Literal or isinstance(kind, EnumType):
        members = [member for member in arguments or kind if isinstance(member, Enum)]
        return Union[(kind, *dict.fromkeys(type(member.value) for member in members))]
    if origin is Annotated:
        return _with_enum_values(arguments[0])
    parts = tuple(map(_with_enum_values, arguments))
    return kind if parts == arguments else (Union if origin is UnionType else origin)[parts]


def model_defaults(kind: Any) -> dict[str, Callable[[], Any] | None]:
    """Return each field with a function that makes its default, or None if it is required."""
    defaults: dict[str, Callable[[], Any] | None] = dict.fromkeys(model_types(kind), dict)
    for name, field in kind.model_fields.items():
        make = partial(field.get_default, call_default_factory=True)
        defaults[name] = None if field.is_required() else make
    return defaults


def model_hooks(kind: Any, hooks_of: Callable[[Any], Hooks]) -> Hooks:
    """Return the conversions of a model. `hooks_of` is called at their first use."""
    required = required_fields(kind)
    make = model_maker(kind)

    @cache
    # Resolved at the first use, because a model may refer to itself.
    def fields() -> dict[str, Hooks]:
        return {name: hooks_of(hint) for name, hint in model_types(kind).items()}

    def to_plain(model: Any) -> dict[str, Any]:
        plain = {name: hooks.plain(getattr(model, name)) for name, hooks in fields().items()}
        return with_fields_set(plain, model, required)

    def to_typed(plain: Mapping[str, Any]) -> Any:
        hooks = fields()
        if not required <= plain.keys() - {FIELDS_SET_KEY} <= hooks.keys():
            raise TypeError(f"{kind.__name__} has the fields {list(hooks)}, not {list(plain)}")
        values = {
            name: hooks[name].typed(value)
            for name, value in plain.items()
            if name != FIELDS_SET_KEY
        }
        values |= values.pop(_EXTRA, {})
        return make(values, required | (values.keys() & plain.get(FIELDS_SET_KEY, ())))

    return Hooks(to_plain, to_typed)


def _make_sqlmodel_row(kind: Any, values: dict[str, Any], fields_set: set[str]) -> Any:
    """Make an object of SQLModel, whose constructor validates nothing, and prepares it for the ORM.

    Relationships are not sent.
    """
    row = kind(**values)
    row.model_fields_set.intersection_update(fields_set)
    return row


def is_json_value(kind: Any) -> bool:
    """Return whether this is pydantic's `JsonValue`, whose values are all plain."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and kind is pydantic.JsonValue


def checked_type(kind: type) -> Any:
    """Return the type of the values that a class like `EmailStr` checks; else the class itself."""
    return _CHECKED_TYPES.get(kind.__name__, kind) if _is_from_pydantic(kind) else kind


def is_field_type(kind: Any) -> bool:
    """Return whether this is a class that wraps a secret or a string, such as `HttpUrl`."""
    kind = get_origin(kind) or kind
    return (
        isinstance(kind, type)
        and any(map(_is_from_pydantic, kind.__mro__))
        and checked_type(kind) is kind
        and not is_model(kind)
        and not issubclass(kind, int | str)  # like `ByteSize`; cattrs converts these
    )


def field_type_hooks(kind: Any, hooks_of: Callable[[Any], Hooks]) -> Hooks:
    """Return the hooks for an `is_field_type` class. A value becomes a tuple with its content."""
    origin = get_origin(kind) or kind
    bases = (kind, *getattr(origin, "__orig_bases__", ()))  # `Secret[date]`, or a subclass of it
    content = hooks_of(next((arg for base in bases for arg in get_args(base)), Any))

    def to_plain(value: Any) -> Any:
        if not isinstance(value, origin):  # a default, which is not validated
            return value
        return (content.plain(content_of(value)),)

    def to_typed(plain: Any) -> Any:
        if not isinstance(plain, list | tuple):
            return plain
        if origin.__name__ == "NameEmail":
            return origin(*plain[0])
        return origin(content.typed(*plain))

    return Hooks(to_plain, to_typed)


def content_of(value: Any) -> Any:
    """Return the secret or string wrapped by an instance of an `is_field_type` class."""
    if type(value).__name__ == "NameEmail":
        return [value.name, value.email]
    return value.get_secret_value() if hasattr(value, "get_secret_value") else str(value)


def _is_from_pydantic(kind: type) -> bool:
    return kind.__module__.startswith("pydantic")
