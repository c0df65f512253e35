"""Copies the result of a query for a caller in the server's process.

`deepcopy` sends every record and `datetime` through the pickle protocol, which would be nearly half
the cost of a local read. This module copies common classes directly and leaves the rest to it.
"""

from __future__ import annotations

from copy import deepcopy
from enum import EnumType
from typing import Any, Final

from quorum._values.mutability import IMMUTABLE_TYPES
from quorum._values.object_graph import field_names
from quorumkit._caching import per_type

_PICKLE_HOOKS: Final = {"__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__"}


def copy_of(result: Any) -> Any:
    """Return a deep copy, which shares only immutable values with the original."""
    return _copy(result, {})


def _copy(value: Any, memo: dict[int, Any]) -> Any:
    kind = type(value)
    if kind in IMMUTABLE_TYPES or isinstance(kind, EnumType):
        return value
    if id(value) in memo:
        return memo[id(value)]
    copy: Any
    if kind is list:
        copy = memo[id(value)] = []
        copy += [_copy(item, memo) for item in value]
    elif kind is dict:
        copy = memo[id(value)] = {}
        for key, item in value.items():
            copy[_copy(key, memo)] = _copy(item, memo)
    elif _is_ordinary_record(kind) and not hasattr(value, "__deepcopy__"):
        copy = memo[id(value)] = object.__new__(kind)
        vars(copy).update({name: _copy(part, memo) for name, part in vars(value).items()})
    else:
        copy = deepcopy(value, memo)
    return copy


@per_type
def _is_ordinary_record(kind: type) -> bool:
    """Return True for a class with fields whose pickled state is just its `__dict__`."""
    own = {name for base in kind.__mro__[:-1] for name in vars(base)}
    return field_names(kind) is not None and "__slots__" not in own and not own & _PICKLE_HOOKS
