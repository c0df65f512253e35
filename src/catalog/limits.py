"""The registry's limits, and validators and converters for the fields of arguments and rows.

Each error names the field, its value and what is allowed.

This module is provisional, and may change in any release.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, TypeAlias

from attrs import Attribute, field

NAME_CHARS_MAX = 1024
"""The maximum length of a name or an ID. DNS also limits each label to 63 characters."""
NAMES_MAX = 64
"""The maximum number of names in one list."""
META_PAIRS_MAX = 64
META_KEY_CHARS_MAX = 128
META_VALUE_CHARS_MAX = 512
OUTPUT_CHARS_MAX = 4096
"""Longer outputs and descriptions are truncated, as in Consul."""
SERVERS_MAX = 9
"""The maximum number of voters. More would slow every write for little gain in safety."""
VALUE_BYTES_MAX = 512 * 1024
"""The maximum size of a key's value in bytes, as in Consul."""
STEPS_MAX = 128
"""The maximum number of steps in a transaction, as in Consul."""
LOCK_DELAY_SECONDS_MAX = 60.0
"""The maximum lock delay in seconds, as in Consul."""
WAIT_SECONDS_MAX = 600.0
"""The maximum wait of a blocking query in seconds, as in Consul."""
INTERVAL_SECONDS_MIN = 0.01
"""The minimum interval, timeout or wait, in seconds."""
DURATION_SECONDS_MAX = 366 * 86400.0
CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters, and halves of surrogate pairs, which UTF-8 cannot encode."""
SURROGATES = re.compile("[\ud800-\udfff]")

Validator: TypeAlias = Callable[[Any, "Attribute[Any]", Any], None]

_QUOTED_CHARS_MAX = 300
"""How much of an invalid string an error message quotes."""
_QUOTED_KEY_CHARS_MAX = 40
"""How much of a metadata key an error message quotes."""


def text_line(chars_max: int) -> Validator:
    """Return a validator that rejects empty or overlong strings, and control characters."""

    def check(self: object, attribute: Attribute[Any], value: object) -> None:
        if not isinstance(value, str):
            raise TypeError(f"{field_name(self, attribute)} must be a str, not {value!r}")
        has_valid_length = 0 < len(value) <= chars_max
        # `isprintable` is faster than the search, and is true for nearly all strings.
        is_valid = has_valid_length and (value.isprintable() or not CONTROL.search(value))
        if not is_valid:
            raise ValueError(
                f"{field_name(self, attribute)} must have 1 to {chars_max} characters and no "
                f"control characters, not {value[:_QUOTED_CHARS_MAX]!r}"
            )

    return check


check_name: Validator = text_line(NAME_CHARS_MAX)
"""Validates a name. Spaces and other characters that DNS cannot represent are allowed; such names
can be looked up through every interface except DNS."""


def check_optional_name(self: object, attribute: Attribute[Any], value: object) -> None:
    """Validate a name like `check_name`, but also accept the empty string."""
    if value != "":
        check_name(self, attribute, value)


def integer_range(minimum: int, maximum: float, allowed: str) -> Validator:
    """Return a validator for a range of integers; it accepts `None` if that is the default.

    `allowed` describes the valid values in the error message.
    """

    def check(self: object, attribute: Attribute[Any], value: object) -> None:
        if value is None and attribute.default is None:
            return
        is_in_range = isinstance(value, int) and minimum <= value <= maximum
        if not is_in_range or isinstance(value, bool):  # `bool` is a subclass of `int`
            raise ValueError(f"{field_name(self, attribute)} must be {allowed}, not {value!r}")

    return check


check_count: Validator = integer_range(0, math.inf, "a count")
"""Accepts an integer of at least 0."""

check_index: Validator = integer_range(0, math.inf, "None (always), 0 (if absent) or an index")
"""Accepts the index of a log entry, or 0."""


def duration_range(minimum: float, maximum: float, maximum_text: str) -> Validator:
    """Return a validator for a range of seconds; it accepts `None` if that is the default.

    `maximum_text` describes the maximum in the error message, as in "a day".
    """

    def check(self: object, attribute: Attribute[Any], value: float | None) -> None:
        if value is None and attribute.default is None:
            return
        if value is None or not minimum <= value <= maximum:
            raise ValueError(
                f"{field_name(self, attribute)} must be {minimum} seconds to {maximum_text}, "
                f"not {value} s"
            )

    return check


check_interval: Validator = duration_range(INTERVAL_SECONDS_MIN, DURATION_SECONDS_MAX, "366 days")
"""Accepts seconds from `INTERVAL_SECONDS_MIN` to 366 days."""


def check_text(self: object, attribute: Attribute[Any], value: object) -> None:
    """Accept only strings that can be encoded as UTF-8."""
    if not isinstance(value, str):
        raise TypeError(f"{field_name(self, attribute)} must be a str, not {value!r}")
    if not value.isascii() and SURROGATES.search(value):
        excerpt = value[:_QUOTED_CHARS_MAX]
        raise ValueError(f"{field_name(self, attribute)} must be valid Unicode, not {excerpt!r}")


def check_number(self: object, attribute: Attribute[Any], value: object) -> None:
    """Reject anything but a finite float."""
    if not isinstance(value, float) or not math.isfinite(value):
        raise ValueError(f"{field_name(self, attribute)} must be a finite float, not {value!r}")


def each_of(validator: Validator, count_max: int, noun: str) -> Validator:
    """Return a validator for at most `count_max` values, each of which must pass `validator`.

    `noun` is the plural by which the error message calls the values.
    """

    def check(self: object, attribute: Attribute[Any], value: tuple[object, ...]) -> None:
        if len(value) > count_max:
            raise ValueError(
                f"{field_name(self, attribute)}: {len(value)} {noun}, at most {count_max}"
            )
        for item in value:
            validator(self, attribute, item)

    return check


check_names: Validator = each_of(check_name, NAMES_MAX, "names")
"""Accepts at most `NAMES_MAX` names, each of which passes `check_name`."""


def check_meta(self: object, attribute: Attribute[Any], value: Mapping[object, object]) -> None:
    """Reject metadata that is too large, has an empty key, or does not map str to str."""
    if not value:
        return
    where = field_name(self, attribute)
    if len(value) > META_PAIRS_MAX:
        raise ValueError(f"{where} has {len(value)} pairs, at most {META_PAIRS_MAX} are kept")
    for key, text in value.items():
        if not isinstance(key, str) or not isinstance(text, str):
            raise TypeError(f"{where} must map str to str, not {key!r} to {text!r}")
        check_text(self, attribute, key + text)  # checks both strings in one call
        has_valid_lengths = 0 < len(key) <= META_KEY_CHARS_MAX and len(text) <= META_VALUE_CHARS_MAX
        if not has_valid_lengths:
            raise ValueError(
                f"{where}[{key[:_QUOTED_KEY_CHARS_MAX]!r}]: keys have 1 to {META_KEY_CHARS_MAX} "
                f"characters, values at most {META_VALUE_CHARS_MAX}"
            )


def field_name(self: object, attribute: Attribute[Any]) -> str:
    """Return `Class.field`, the prefix of a validator's error message."""
    return f"{type(self).__name__}.{attribute.name}"


def seconds(value: object) -> Any:
    """Convert a finite number of seconds to a float, or pass `None` through; otherwise raise."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (float, int)):
        raise TypeError(f"a duration must be a number of seconds, not {value!r}")
    if not math.isfinite(value):
        raise ValueError(f"a duration must be finite, not {value}")
    return float(value)


def strings(value: object) -> tuple[Any, ...]:
    """Convert an iterable of strings to a tuple. A bare string is rejected."""
    # `tuple` and `list` come first, because testing for `Iterable` is slow.
    if isinstance(value, str) or not isinstance(value, (tuple, list, Iterable)):
        raise TypeError(f"expected several strings, as in ('blue', 'v2'), not {value!r}")
    return tuple(value)


EMPTY: Mapping[str, Any] = MappingProxyType({})
"""Shared, because most mappings are empty."""


def frozen_mapping(value: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a read-only copy, sorted by key, so that equal mappings have equal encodings."""
    if not isinstance(value, (dict, MappingProxyType, Mapping)):  # testing for `Mapping` is slow
        raise TypeError(f"expected a mapping by name, not {value!r}")
    if not value:
        return EMPTY
    try:
        items = sorted(value.items())
    except TypeError:  # the keys have mixed types, which the validator reports
        items = list(value.items())
    return MappingProxyType(dict(items))


def mapping_field(validator: Validator = check_meta, *, kw_only: bool = False) -> Any:
    """Return a field with a read-only mapping, which is empty by default.

    `deepcopy` cannot copy such a mapping, so derive the field's class from `quorum.Immutable`.
    """
    return field(
        factory=dict, kw_only=kw_only, converter=frozen_mapping, validator=validator, hash=False
    )


def clip(output: str) -> str:
    """Truncate a string to `OUTPUT_CHARS_MAX` characters. Leave other types to the validator."""
    return output[:OUTPUT_CHARS_MAX] if isinstance(output, str) else output


__all__ = [
    "INTERVAL_SECONDS_MIN",
    "LOCK_DELAY_SECONDS_MAX",
    "SERVERS_MAX",
    "STEPS_MAX",
    "VALUE_BYTES_MAX",
    "WAIT_SECONDS_MAX",
    "check_name",
    "check_names",
    "check_optional_name",
    "check_text",
    "clip",
    "mapping_field",
    "seconds",
    "strings",
]
