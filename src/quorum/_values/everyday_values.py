"""Converts values that an annotation does not describe completely.

These are a `deque` with a `maxlen`, a `defaultdict`, and a time where the annotation is `Any`. Such
a value is *labelled*: it is written as a map whose only key says what it is.

    {"~deque": [maxlen, items]}
    {"~defaultdict": [a default value, items]}
    {"~datetime": the converted time}            and the same for `date`, `time` and `timedelta`

A function cannot be stored, so the factory of a `defaultdict` is stored as a sample of its output.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from copy import deepcopy
from datetime import date, datetime, time, timedelta
from functools import partial
from typing import Any, Final, get_origin

from quorum._machine.running import IN_QUERY
from quorum._values.hooks import Hooks
from quorum._values.object_graph import SCALARS, field_names, records_in
from quorum._values.tuples import UntypedTuple
from quorumkit._net.strict_cbor import decode_network
from quorumkit._read_only import PLAIN_CLASSES

DEQUE: Final = "~deque"
DEFAULTDICT: Final = "~defaultdict"
MISMATCH: Final = "~as"

_TIMES: Final = {f"~{kind.__name__}": kind for kind in (datetime, date, time, timedelta)}
_TIME_LABELS: Final = {kind: label for label, kind in _TIMES.items()}
_LABELS: Final = {DEQUE, DEFAULTDICT, *_TIMES}


class StoredDefaultDict(defaultdict[Any, Any]):
    """A `defaultdict` to which a query adds no key, because only one server would get that key."""

    __slots__ = ()

    def __missing__(self, key: Any) -> Any:
        if self.default_factory is None:
            raise KeyError(key)
        value = _as_stored(self.default_factory())
        if not IN_QUERY.get():
            self[key] = value
        return value


def _as_stored(value: Any) -> Any:
    return StoredDefaultDict(value.default_factory, value) if type(value) is defaultdict else value


def protect_defaultdicts(state: object) -> None:
    """Replace each `defaultdict` in the fields of a new object by a `StoredDefaultDict`."""
    for record in records_in(state):
        for name in field_names(type(record)) or ():
            if type(value := getattr(record, name, None)) is defaultdict:
                object.__setattr__(record, name, _as_stored(value))


def label_of(plain: Any) -> str | None:
    """Return the label of a converted value, or None if it has none."""
    if plain.__class__ is dict and len(plain) == 1 and (key := next(iter(plain))) in _LABELS:
        return str(key)
    return None


def is_mismatch(plain: Any) -> bool:
    """Return whether a converted value has the label of `quorum._values.mismatches`."""
    return isinstance(plain, Mapping) and len(plain) == 1 and MISMATCH in plain


def deque_hooks(items: Hooks) -> Hooks:
    """Return the conversion hooks for a `deque`, given the hooks for a list of its items."""

    def plain(value: Any) -> Any:
        maxlen = getattr(value, "maxlen", None)
        return items.plain(value) if maxlen is None else {DEQUE: [maxlen, items.plain(value)]}

    def typed(data: Any) -> Any:
        maxlen, data = data[DEQUE] if label_of(data) == DEQUE else (None, data)
        return deque(items.typed(data), maxlen)

    return Hooks(plain, typed)


def dict_hooks(items: Hooks, values: Callable[[], Hooks], implied: Any = None) -> Hooks:
    """Return the conversions of a `dict` that may be a `defaultdict`.

    Args:
        items: the conversions of an ordinary `dict` with such keys and values.
        values: returns the conversions of one value.
        implied: the class of the values, if the annotation is a `defaultdict`. With this class as
            its factory, a `defaultdict` needs no label.

    """
    implied = get_origin(implied) or implied

    def plain(value: Any) -> Any:
        factory = value.default_factory if isinstance(value, defaultdict) else None
        if factory is None or factory is implied:
            return items.plain(value)
        return {DEFAULTDICT: [values().plain(factory()), items.plain(value)]}

    def typed(data: Any) -> Any:
        if label_of(data) == DEFAULTDICT:
            default, data = data[DEFAULTDICT]
            return StoredDefaultDict(_factory_of(values().typed(default)), items.typed(data))
        content = items.typed(data)
        return content if implied is None else StoredDefaultDict(implied, content)

    return Hooks(plain, typed)


def _factory_of(default: Any) -> Callable[[], Any]:
    kind = type(default)
    return kind if kind in (list, dict, set, int) and not default else partial(deepcopy, default)


def untyped_hooks(hooks_of: Callable[[Any], Hooks], convert: Callable[[Any], Any]) -> Hooks:
    """Return the conversions for `Any`. `convert` converts any other value by its class."""

    def plain(value: Any) -> Any:
        kind = value.__class__
        if kind in SCALARS or kind is object:  # a bare `object()` is left for CBOR to refuse
            return value
        kind = PLAIN_CLASSES.get(kind, kind)
        if kind in _TIME_LABELS:
            return {_TIME_LABELS[kind]: hooks_of(kind).plain(value)}
        if kind is list:
            return list(map(plain, value))
        if kind is dict:
            return dict(zip(map(convert, value), map(plain, value.values()), strict=True))
        return convert(value)

    def typed(data: Any) -> Any:
        if (kind := data.__class__) in SCALARS:
            return data
        if kind in (list, tuple, UntypedTuple):
            return kind(map(typed, data))
        if kind is not dict:
            return decode_network(data)
        if (label := label_of(data)) is None:
            return dict(zip(map(typed, data), map(typed, data.values()), strict=True))
        if label in _TIMES:
            return hooks_of(_TIMES[label]).typed(data[label])
        return hooks_of(deque if label == DEQUE else dict).typed(data)

    return Hooks(plain, typed)
