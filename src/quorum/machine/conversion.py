"""Converts typed values to and from CBOR with cattrs, for replicated objects.

Dicts keep their order, since a machine may depend on it. Sets have none that two processes agree
on, so they are written sorted by their elements' bytes: equal values have equal bytes. A field that
a class does not know is refused, not skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from types import NoneType
from typing import Any, Final, TypeVar

import cbor2
from cattrs import StructureHandlerNotFoundError
from cattrs.gen import make_dict_structure_fn, make_dict_unstructure_fn
from cattrs.preconf.cbor2 import Cbor2Converter, configure_converter

T = TypeVar("T")

_PLAIN_TYPES: Final = {int, float, bool, bytes}
"""Types whose values always survive a round trip unchanged."""


TYPES_ADVICE: Final = (
    "use numbers, text, bytes, lists, dicts, sets, enums, dates, and attrs classes or dataclasses "
    "of them; for a Decimal whole cents, for a timedelta seconds"
)
"""The advice in error messages about unsupported types."""


class Form:
    """The serializer for values of one type."""

    def __init__(self, kind: Any) -> None:
        """Raise TypeError if values of this type cannot be deserialized."""
        parameters = getattr(kind, "__parameters__", ())
        if parameters:  # unbound type variables accept any plain value
            kind = kind[(Any,) * len(parameters)]
        self._kind = None if kind is NoneType else kind
        try:
            self._read = _CONVERTER.get_structure_hook(self._kind)
        except StructureHandlerNotFoundError as error:
            name = getattr(error.type_, "__name__", error.type_)
            raise TypeError(f"no {name} can; {TYPES_ADVICE}") from None
        self.plain: Callable[[Any], Any] = _CONVERTER.get_unstructure_hook(self._kind)
        """Converts a value to types that CBOR supports."""

    def typed(self, plain: Any) -> Any:
        """Convert a decoded CBOR value to this type."""
        return self._read(plain, self._kind)

    def arrives(self, value: Any) -> Any:
        """Return the value after encoding and decoding it."""
        if value.__class__ is self._kind and self._kind in _PLAIN_TYPES:
            return value
        return self.typed(cbor2.loads(cbor2.dumps(self.plain(value))))


class _Converter(Cbor2Converter):
    """A converter that includes `field(init=False)` fields, because they are state too."""

    def gen_unstructure_attrs_fromdict(self, cl: type[T]) -> Callable[[T], dict[str, Any]]:
        return make_dict_unstructure_fn(cl, self, _cattrs_include_init_false=True)

    def gen_structure_attrs_fromdict(self, cl: type[T]) -> Callable[[Mapping[str, Any], Any], T]:
        return make_dict_structure_fn(
            cl,
            self,
            _cattrs_forbid_extra_keys=True,
            _cattrs_detailed_validation=False,
            _cattrs_include_init_false=True,
        )


def _sorted(items: Iterable[Any]) -> list[Any]:
    return sorted(items, key=cbor2.dumps)


def _is_variable(kind: Any) -> bool:
    return isinstance(kind, TypeVar)


def _number(value: Any, kind: type) -> Any:
    """Keep an integer in a float field, and a bool in an int field, as Python itself does."""
    return value if isinstance(value, int) and kind in (int, float) else kind(value)


def _converter() -> Cbor2Converter:
    converter = _Converter(
        detailed_validation=False, unstruct_collection_overrides={AbstractSet: _sorted}
    )
    configure_converter(converter)
    converter.register_structure_hook_func(_is_variable, lambda value, _: value)
    converter.register_unstructure_hook_func(_is_variable, converter.unstructure)
    converter.register_structure_hook(int, _number)
    converter.register_structure_hook(float, _number)
    return converter


_CONVERTER: Final = _converter()
