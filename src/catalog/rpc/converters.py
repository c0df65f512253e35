"""The converters of `quorum`, with what a peer that may send anything makes necessary.

The types and their encodings are those of `@command`. Only the reading differs: the text "5" is not
the number 5, `True` is not 1, a text is not a sequence of characters, and a `Mapping` is read-only.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, partial
from types import MappingProxyType
from typing import Any, Final, get_args, get_origin

import attrs
import cbor2
from cattrs import BaseConverter

from catalog.limits import EMPTY
from catalog.rpc.unchecked import structure_hook, with_item_types
from quorum.machine.result_codec import TUPLE_TAG
from quorum.objects.cattrs_types import Converter, as_set
from quorumkit.caching import per_type

_ONLY_TEXTS: Final = frozenset({str})
_ARRAYS: Final = (list, tuple)


@per_type
def is_ours(kind: Any) -> bool:
    """Return true for a class of this package, which belongs to its protocol.

    Tests keep the defaults of such classes fixed, and verify that their values arrive unchanged. So
    defaults are not sent, and values are not compared at run time.
    """
    module: str = (get_origin(kind) or kind).__module__
    return module.partition(".")[0] == "catalog"


class StrictConverter(Converter):
    """Converts no type into another. With `validate`, it runs the validators of attrs classes."""

    def __init__(self, *, validate: bool) -> None:
        super().__init__(validate=validate)
        self.register_structure_hook(bool, self._typed_scalar)
        self.register_structure_hook_factory(_is_array, _array_hook)
        self.register_structure_hook_factory(_is_mapping, _mapping_hook)
        self.register_unstructure_hook_func(lambda kind: kind == Mapping[str, str], dict)
        self.register_unstructure_hook_func(lambda kind: kind is tuple, self._untyped_tuple)
        if not validate:
            self.register_structure_hook_factory(is_plain_class, structure_hook)

    def omits_defaults(self, kind: type) -> bool:
        """See `is_ours`."""
        return is_ours(kind)

    def coerce(self, value: Any, kind: Any) -> Any:
        """Accept only an int for a float, and a scalar for a subclass of its class."""
        if kind is float and value.__class__ is int:
            return value
        if kind is bool or value.__class__ not in kind.__mro__:
            raise TypeError(f"expected {kind.__name__}, not {value!r:.100}")
        return kind(value)

    def _untyped_tuple(self, value: tuple[Any, ...]) -> cbor2.CBORTag:
        return cbor2.CBORTag(TUPLE_TAG, list(map(self.unstructure, value)))


def is_plain_class(kind: Any) -> bool:
    """Return true for an attrs class without type arguments."""
    return isinstance(kind, type) and get_origin(kind) is None and attrs.has(kind)


def _is_array(kind: Any) -> bool:
    return (get_origin(kind) or kind) in (tuple, list, set, frozenset)


def _is_mapping(kind: Any) -> bool:
    return get_origin(kind) is Mapping


def _array_hook(kind: Any, converter: BaseConverter) -> Callable[[Any, Any], Any]:
    """Return a hook for a collection that accepts arrays only."""
    make, arguments = get_origin(kind) or kind, get_args(kind) or (Any, ...)
    if make is tuple and arguments[-1] is not ...:

        def structure_fixed(value: Any, _: Any) -> Any:
            if not isinstance(value, _ARRAYS) or len(value) != len(arguments):
                raise TypeError(f"expected an array of {len(arguments)}, not {value!r:.100}")
            return tuple(map(converter.structure, value, arguments))

        return structure_fixed
    element = with_item_types(arguments[0])
    element_hook = cache(partial(converter.get_structure_hook, element))  # it may refer to `kind`

    def hook(value: Any, _: Any) -> Any:
        if not isinstance(value, _ARRAYS):
            raise TypeError(f"expected an array, not {value!r:.100}")
        if not value:
            return make()
        convert = element_hook()
        items = [one if one.__class__ is element else convert(one, element) for one in value]
        return as_set(make, items) if make in (set, frozenset) else make(items)

    return hook


def _mapping_hook(kind: Any, converter: BaseConverter) -> Callable[[Any, Any], Any]:
    """Return a hook for a `Mapping` that accepts maps only, and makes them read-only."""
    (key, item), convert = get_args(kind), converter.structure

    def hook(value: Any, _: Any) -> Any:
        if not isinstance(value, dict | Mapping):
            raise TypeError(f"expected a map, not {value!r:.100}")
        if not value:
            return EMPTY
        if key is item is str and _ONLY_TEXTS.issuperset(map(type, (*value, *value.values()))):
            return MappingProxyType(dict(value))
        return MappingProxyType({convert(k, key): convert(v, item) for k, v in value.items()})

    return hook
