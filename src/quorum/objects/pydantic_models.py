"""Describes and converts pydantic's models, without importing pydantic.

A model is a record, as a dataclass is. It was validated when it was made, and is copied field by
field without its validators, serializers and aliases: they may change a value a second time, look
at the clock, or refuse in a later release what the log already contains.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from functools import cache, partial
from typing import Any, Final

from quorum.objects.hooks import Hooks

_EXTRA: Final = "__pydantic_extra__"
"""The attribute with the undeclared values of a model that allows them. It counts as a field."""

GIVEN: Final = "*"
"""The key for the optional fields in `model_fields_set`, which `exclude_unset` depends on."""

_writes_given: ContextVar[bool] = ContextVar("writes_given", default=True)


@contextmanager
def values_only() -> Iterator[None]:
    """Leave `model_fields_set` out, for a digest: it may name fields that another release lacks."""
    token = _writes_given.set(False)
    try:
        yield
    finally:
        _writes_given.reset(token)


def is_model(kind: Any) -> bool:
    """Return whether this is a subclass of pydantic's `BaseModel`."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(kind, type) and issubclass(kind, pydantic.BaseModel)


def model_types(kind: Any) -> dict[str, Any]:
    """Return the type of each field."""
    kind.model_rebuild(raise_errors=False)  # resolves annotations that are strings
    types = {name: field.annotation for name, field in kind.model_fields.items()}
    if kind.model_config.get("extra") == "allow":
        types[_EXTRA] = dict[str, Any]
    return types


def model_defaults(kind: Any) -> dict[str, Callable[[], Any] | None]:
    """Return each field with a function that makes its default, or None if it is required."""
    defaults: dict[str, Callable[[], Any] | None] = dict.fromkeys(model_types(kind), dict)
    for name, field in kind.model_fields.items():
        make = partial(field.get_default, call_default_factory=True)
        defaults[name] = None if field.is_required() else make
    return defaults


def model_hooks(kind: Any, hooks_of: Callable[[Any], Hooks]) -> Hooks:
    """Return the conversions of a model. `hooks_of` is called at their first use."""
    required = {name for name, default in model_defaults(kind).items() if default is None}

    @cache
    def fields() -> dict[str, Hooks]:  # not before, because a model may refer to itself
        return {name: hooks_of(each) for name, each in model_types(kind).items()}

    def to_plain(model: Any) -> dict[str, Any]:
        plain = {name: hooks.plain(getattr(model, name)) for name, hooks in fields().items()}
        if (given := model.model_fields_set - required) and _writes_given.get():
            plain[GIVEN] = sorted(given)
        return plain

    def to_typed(plain: Mapping[str, Any]) -> Any:
        hooks = fields()
        if not required <= plain.keys() - {GIVEN} <= hooks.keys():
            raise TypeError(f"{kind.__name__} has the fields {list(hooks)}, not {list(plain)}")
        values = {name: hooks[name].typed(each) for name, each in plain.items() if name != GIVEN}
        values |= values.pop(_EXTRA, {})
        given = required | (values.keys() & plain.get(GIVEN, ()))
        return kind.model_construct(_fields_set=given, **values)

    return Hooks(to_plain, to_typed)


def is_field_type(kind: Any) -> bool:
    """Return whether this is one of pydantic's own types for fields, such as `HttpUrl`."""
    is_pydantics = isinstance(kind, type) and kind.__module__.startswith("pydantic")
    return is_pydantics and not is_model(kind)


def field_type_hooks(kind: Any, hooks_of: Callable[[Any], Hooks]) -> Hooks:
    """Return the conversions of such a type. Some, like `EmailStr`, only check a plain value."""
    if kind.__name__.endswith("Datetime"):  # like `NaiveDatetime`; CBOR needs a time zone
        return hooks_of(datetime)

    def to_plain(value: Any) -> Any:
        if not isinstance(value, kind):
            return value
        return (value.get_secret_value() if hasattr(value, "get_secret_value") else str(value),)

    return Hooks(to_plain, lambda plain: kind(*plain) if isinstance(plain, list | tuple) else plain)
