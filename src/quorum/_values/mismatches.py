"""Converts values that do not match their annotations, such as None in a `str` field.

Python does not check what a command stores, and the command is acknowledged before a snapshot
encounters the value. The value is therefore kept as it is, with a label that names its class:

    {"~as": ["float", 0.5]}

Everything around it keeps its usual form, so that it can be translated between releases. This is
several times slower than a `Form`, and is used only after the `Form` has failed.

NumPy scalars are preserved too. Python numbers overflow, divide and print differently, so
converting them would make a restarted server diverge from the others.
"""

from __future__ import annotations

import sys
from collections import defaultdict, deque
from collections.abc import Iterable
from datetime import date, datetime
from enum import EnumType
from functools import cache
from importlib import import_module
from typing import Any, Final, get_args, get_origin

import cbor2

from quorum._machine.local_errors import raise_if_local
from quorum._values.cattrs_types import STANDARD_TYPES
from quorum._values.conversion import Form
from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.everyday_values import MISMATCH, deque_hooks, dict_hooks, is_mismatch
from quorum._values.hooks import Hooks
from quorum._values.object_graph import DEPTH_MAX, SCALARS, difference, field_names
from quorum._values.pydantic_models import is_model, model_hooks
from quorum._values.records import as_key, field_hint, field_hints, has_overrides
from quorum._values.stored_records import record_maker
from quorum._values.unions import members_of, union_hooks
from quorumkit._caching import cached_property
from quorumkit._read_only import DICTS, FROZEN_DICTS, plain_class

_NUMPY: Final = "numpy."
"""The prefix of a NumPy scalar's label."""

_COLLECTIONS: Final = (list, tuple, set, frozenset, deque)
_BUILT_IN: Final = (
    *SCALARS,
    *_COLLECTIONS,
    *DICTS,
    date,
    datetime,
    *STANDARD_TYPES,
)


class TolerantSerializer:
    """Like a `Form`, but any part of a value may have another supported type."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        self.hooks_of = cache(self._new_hooks)
        """Returns the conversions for the annotation of a part."""

    def plain(self, value: Any) -> Any:
        """Convert a value to types that CBOR supports. The caller checks the round trip."""
        return self.hooks_of(self._annotation).plain(value)

    def typed(self, plain: Any) -> Any:
        """Undo `plain`."""
        return self.hooks_of(self._annotation).typed(plain)

    def can_name(self, kind: type) -> bool:
        """Return whether a value of this class can be stored under a different annotation."""
        return self._classes.get(kind.__name__) is kind

    @cached_property
    def _classes(self) -> dict[str, Any]:
        """The classes that a label can name: those that each reader is sure to have imported."""
        kinds = [self._annotation]
        known = list[Any]()
        for kind in kinds:  # the list grows meanwhile
            origin = get_origin(kind) or kind
            inner = list(get_args(kind))
            if _is_record(origin):
                inner += field_hints(origin).values()
                known += getattr(sys.modules.get(origin.__module__), "__dict__", {}).values()
            kinds += [cls for cls in inner if cls not in kinds]
        own = [cls for cls in known + kinds if _is_record(cls) or isinstance(cls, EnumType)]
        known_classes: list[Any] = [*own, *CUSTOM_TYPES, *_BUILT_IN]
        return {cls.__name__: cls for cls in known_classes}

    def _new_hooks(self, kind: Any) -> Hooks:
        members = members_of(kind)
        serializer = Form(kind)
        classes = [get_origin(member) or member for member in members]
        by_parts = self._hooks_by_parts(members[0]) if len(members) == 1 else None
        hooks = by_parts or Hooks(serializer.plain, serializer.typed)
        if len(members) > 1:
            hooks = union_hooks(kind, self.hooks_of)

        def plain(value: Any) -> Any:
            if serializer.is_plain(value):
                return value
            if _is_numpy_scalar(value):
                return {MISMATCH: [_NUMPY + type(value).__name__, value.item()]}
            own = dict if isinstance(value, defaultdict) else plain_class(value)
            if by_parts and own in classes and not _has_fixed_length(members[0]):
                return hooks.plain(value)
            if converted := _convert_if_lossless(hooks, value):
                return converted[0]
            if own is kind or not self.can_name(own):
                return serializer.plain(value)  # the caller's comparison then names its place
            return {MISMATCH: [own.__name__, self.hooks_of(own).plain(value)]}

        def typed(data: Any) -> Any:
            if not is_mismatch(data):
                return hooks.typed(data)
            name, content = data[MISMATCH]
            if name.startswith(_NUMPY):
                return _numpy_scalar(name.removeprefix(_NUMPY), content)
            return self.hooks_of(self._classes[name]).typed(content)

        return Hooks(plain, typed)

    def _hooks_by_parts(self, kind: Any) -> Hooks | None:
        """Return the hooks of a record or a container, which label only the parts that need it."""
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if is_model(origin):
            return model_hooks(origin, self.hooks_of)
        if _is_record(origin) and not has_overrides(origin):
            return self._record_hooks(kind)
        if origin in (*DICTS, defaultdict):
            return self._dict_hooks(origin, *(arguments or (Any, Any)))
        if origin not in _COLLECTIONS:
            return None

        def with_hooks(items: Any) -> Iterable[tuple[Hooks, Any]]:
            kinds = arguments if _has_fixed_length(kind) else (arguments[:1] or (Any,)) * len(items)
            return zip(map(self.hooks_of, kinds), items, strict=True)

        def plain(value: Any) -> list[Any]:
            items = [hooks.plain(item) for hooks, item in with_hooks(value)]
            return sorted(items, key=cbor2.dumps) if origin in (set, frozenset) else items

        container_hooks = Hooks(
            plain, lambda data: origin(it.typed(item) for it, item in with_hooks(data))
        )
        return deque_hooks(container_hooks) if origin is deque else container_hooks

    def _record_hooks(self, kind: Any) -> Hooks:
        origin = get_origin(kind) or kind
        hooks_of = self.hooks_of
        hints = {name: field_hint(kind, name) for name in field_names(origin) or ()}
        make = record_maker(origin)
        return Hooks(
            lambda value: {
                name: hooks_of(hints[name]).plain(getattr(value, name)) for name in hints
            },
            lambda data: make({name: hooks_of(hints[name]).typed(data[name]) for name in data}),
        )

    def _dict_hooks(self, origin: type, key: Any, item: Any) -> Hooks:
        hooks_of = self.hooks_of
        items = Hooks(
            lambda value: {
                as_key(hooks_of(key).plain(k)): hooks_of(item).plain(v) for k, v in value.items()
            },
            lambda data: {hooks_of(key).typed(k): hooks_of(item).typed(v) for k, v in data.items()},
        )
        if origin in FROZEN_DICTS:
            return Hooks(items.plain, lambda data: origin(items.typed(data)))
        is_implied = origin is defaultdict and item is not Any
        return dict_hooks(items, lambda: hooks_of(item), item if is_implied else None)


def _convert_if_lossless(hooks: Hooks, value: Any) -> list[Any]:
    """Return `[converted value]` if the value survives a round trip, or else an empty list."""
    try:
        plain = hooks.plain(value)
        copy = hooks.typed(cbor2.loads(cbor2.dumps(plain)))
        return [] if difference(value, copy, DEPTH_MAX) else [plain]
    except Exception as error:  # noqa: BLE001 - the hooks are those of another type
        raise_if_local(error)
        return []


def _is_numpy_scalar(value: Any) -> bool:
    numpy = sys.modules.get("numpy")
    if numpy is None or type(value) in CUSTOM_TYPES:
        return False
    return isinstance(value, numpy.number | numpy.bool_ | numpy.str_)


def _numpy_scalar(name: str, content: Any) -> Any:
    """Return a NumPy scalar. A client without NumPy gets Python's own value."""
    try:
        return import_module("numpy").dtype(name).type(content)
    except ModuleNotFoundError:
        return content


def _is_record(kind: Any) -> bool:
    return isinstance(kind, type) and (is_model(kind) or field_names(kind) is not None)


def _has_fixed_length(kind: Any) -> bool:
    return get_origin(kind) is tuple and ... not in get_args(kind)
