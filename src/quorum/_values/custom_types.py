"""The types that an application has added with `register_type`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple


class CustomType(NamedTuple):
    """The arguments of `register_type`."""

    stored_as: Any
    unstructure: Callable[[Any], Any]
    structure: Callable[[Any], Any]


CUSTOM_TYPES: Final[dict[Any, CustomType]] = {}
