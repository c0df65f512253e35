"""The class decorator for the messages, events and effects that every round creates.

An instance of an `attrs.frozen` class takes three times as long to create as a mutable one. These
classes are therefore frozen for type checkers only. They compare and hash like frozen classes.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import attrs

__all__ = ["value"]

if TYPE_CHECKING:
    from attrs import frozen as value
else:
    value = partial(attrs.define, unsafe_hash=True)
