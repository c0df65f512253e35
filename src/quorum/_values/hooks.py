"""The pair of functions that converts the values of one type."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple


class Hooks(NamedTuple):
    """Converts the values of one type to those that CBOR supports, and back."""

    plain: Callable[[Any], Any]
    typed: Callable[[Any], Any]
