"""Converts typed values to and from CBOR with cattrs, for replicated objects.

Dicts keep their order, since a machine may depend on it. Sets have none that two processes agree
on, so they are written sorted by their elements' bytes: equal values have equal bytes. A field that
a class does not know is refused, not skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from datetime import UTC, datetime, timedelta, timezone
from typing import Any, Final, TypeVar

import cbor2
from cattrs import StructureHandlerNotFoundError
from cattrs.gen import make_dict_structure_fn, make_dict_unstructure_fn
from cattrs.preconf.cbor2 import Cbor2Converter, configure_converter

from quorum.machine.simple_types import Hooks, number

T = TypeVar("T")


def cattrs_hooks(kind: Any, advice: str) -> Hooks:
    """Return the hooks for a type; raise TypeError, with the advice, if it has none."""
    try:
        read = _CONVERTER.get_structure_hook(kind)
    except StructureHandlerNotFoundError as error:
        name = getattr(error.type_, "__name__", error.type_)
        raise TypeError(f"no {name} can; {advice}") from None
    return Hooks(_CONVERTER.get_unstructure_hook(kind), lambda plain: read(plain, kind))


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


def _plain_datetime(moment: datetime) -> float | str:
    """Return a timestamp for UTC. Any other time is text, with its offset and its zone's name."""
    if moment.utcoffset() == timedelta(0):
        return moment.timestamp()
    return f"{moment.isoformat()} {moment.tzname() or ''}"


def _typed_datetime(plain: float | str, _kind: Any) -> datetime:
    if not isinstance(plain, str):
        return datetime.fromtimestamp(plain, UTC)
    text, _, name = plain.partition(" ")
    moment = datetime.fromisoformat(text)
    offset = moment.utcoffset()
    return moment if offset is None else moment.replace(tzinfo=timezone(offset, name))


def _is_variable(kind: Any) -> bool:
    return isinstance(kind, TypeVar)


def _converter() -> Cbor2Converter:
    converter = _Converter(
        detailed_validation=False, unstruct_collection_overrides={AbstractSet: _sorted}
    )
    configure_converter(converter)
    converter.register_structure_hook_func(_is_variable, lambda value, _: value)
    converter.register_unstructure_hook_func(_is_variable, converter.unstructure)
    converter.register_unstructure_hook(datetime, _plain_datetime)
    converter.register_structure_hook(datetime, _typed_datetime)
    converter.register_structure_hook(int, number)
    converter.register_structure_hook(float, number)
    return converter


_CONVERTER: Final = _converter()
