"""The limits of the catalog's values, with the validators and converters that apply them.

Each error names the field, its value and what is allowed.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, TypeAlias

from attrs import Attribute, field

NAME_CHARS_MAX = 1024
"""Length of a name or an ID. DNS finds only names whose parts have at most 63 characters."""
SERVICE_ID_CHARS_MAX = NAME_CHARS_MAX - 64
"""Length of a service's ID. The IDs of its checks contain it, and must be valid IDs as well."""
URL_CHARS_MAX = 8192
TAGS_MAX = 1024
TAGS_CHARS_MAX = 64 * 1024
"""Length of all tags of one service together: a single tag may be a long routing rule."""
EXTENSIONS_MAX = 16
EXTENSIONS_CHARS_MAX = 64 * 1024
"""Length of all extensions of one value together, see `catalog.Service`."""
META_PAIRS_MAX = 64
META_KEY_CHARS_MAX = 128
META_VALUE_CHARS_MAX = 512
CHECKS_MAX = 64
"""Checks of one service."""
OUTPUT_CHARS_MAX = 4096
"""Longer outputs of checks are cut, as in Consul."""
KEY_CHARS_MAX = 1024
VALUE_BYTES_MAX = 512 * 1024
"""Size of a key's value; as in Consul."""
INTERVAL_SECONDS_MIN = 0.01
DURATION_SECONDS_MAX = 366 * 86400.0
LOCK_DELAY_SECONDS_MAX = 60.0
"""The longest lock-delay; as in Consul."""
SESSION_SECONDS_MAX = 86400.0
"""The longest TTL of a session; as in Consul."""
COORDINATE_DIMENSIONS_MAX = 16
WEIGHT_MAX = 65535
"""The weight of an SRV record has 16 bits."""
CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters, and halves of surrogate pairs, which UTF-8 cannot encode."""
LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")
"""A part of a name in DNS that all resolvers accept."""
SURROGATES = re.compile("[\ud800-\udfff]")
WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - refused below, not bound

Validator: TypeAlias = Callable[[Any, "Attribute[Any]", Any], None]


def is_host_name(name: str) -> bool:
    """Return whether all resolvers can look up a name; registered names may have any text."""
    return all(map(LABEL.fullmatch, name.split(".")))


def _line(chars_max: int) -> Validator:
    """Return a validator that refuses empty or longer texts, and control characters."""

    def check(self: object, attribute: Attribute[Any], value: object) -> None:
        if not isinstance(value, str):
            raise TypeError(f"{_where(self, attribute)} must be a str, not {value!r}")
        if not 0 < len(value) <= chars_max or (not value.isprintable() and CONTROL.search(value)):
            raise ValueError(
                f"{_where(self, attribute)} must have 1 to {chars_max} characters and no control "
                f"characters, not {value[:300]!r}"
            )

    return check


check_name = _line(NAME_CHARS_MAX)
"""Names may contain spaces and other characters that DNS cannot represent: such names are found by
all other means."""
check_service_id = _line(SERVICE_ID_CHARS_MAX)
check_url = _line(URL_CHARS_MAX)


def check_optional_name(self: object, attribute: Attribute[Any], value: object) -> None:
    """Do as `check_name`, but accept the empty string."""
    if value != "":
        check_name(self, attribute, value)


def check_address(self: object, attribute: Attribute[Any], value: object) -> None:
    """Refuse addresses to which others cannot connect; the empty string is accepted."""
    check_optional_name(self, attribute, value)
    if value in WILDCARDS:
        raise ValueError(
            f"{_where(self, attribute)} {value!r} is an address to listen on, not one to connect "
            f"to; give the address that others reach"
        )


def check_port(self: object, attribute: Attribute[Any], value: object) -> None:
    """Refuse invalid port numbers; 0 means that there is no port."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{_where(self, attribute)} must be an int, not {value!r}")
    if not 0 <= value <= 65535:
        raise ValueError(f"{_where(self, attribute)} must be 0 (none) to 65535, not {value}")


def _integer(least: int, most: float, allowed: str) -> Validator:
    """Return a validator for a range of integers; it accepts `None` if that is the default."""

    def check(self: object, attribute: Attribute[Any], value: object) -> None:
        if value is None and attribute.default is None:
            return
        if isinstance(value, bool) or not isinstance(value, int) or not least <= value <= most:
            raise ValueError(f"{_where(self, attribute)} must be {allowed}, not {value!r}")

    return check


check_count = _integer(0, math.inf, "a count")
check_index = _integer(0, math.inf, "None (always), 0 (if absent) or an index")
check_weight = _integer(0, WEIGHT_MAX, f"0 to {WEIGHT_MAX}")
check_threshold = _integer(1, 1000, "a count of 1 to 1000")
check_flags = _integer(0, 2**64 - 1, "an unsigned 64-bit int")


def _duration(least: float, most: float, longest: str) -> Validator:
    """Return a validator for a range of seconds; it accepts `None` if that is the default."""

    def check(self: object, attribute: Attribute[Any], value: float | None) -> None:
        if value is None and attribute.default is None:
            return
        if value is None or not least <= value <= most:
            raise ValueError(
                f"{_where(self, attribute)} must be {least} seconds to {longest}, not {value} s"
            )

    return check


check_interval = _duration(INTERVAL_SECONDS_MIN, DURATION_SECONDS_MAX, "366 days")
check_ttl = _duration(INTERVAL_SECONDS_MIN, SESSION_SECONDS_MAX, "a day")
check_lock_delay = _duration(0, LOCK_DELAY_SECONDS_MAX, f"{LOCK_DELAY_SECONDS_MAX:g} seconds")


def check_text(self: object, attribute: Attribute[Any], value: object) -> None:
    """Refuse everything but strings that can be encoded as UTF-8."""
    if not isinstance(value, str):
        raise TypeError(f"{_where(self, attribute)} must be a str, not {value!r}")
    if not value.isascii() and SURROGATES.search(value):
        raise ValueError(f"{_where(self, attribute)} must be valid Unicode, not {value[:300]!r}")


def check_number(self: object, attribute: Attribute[Any], value: object) -> None:
    """Refuse everything but finite floats."""
    if not isinstance(value, float) or not math.isfinite(value):
        raise ValueError(f"{_where(self, attribute)} must be a finite float, not {value!r}")


def _each(validator: Validator, most: int, what: str) -> Validator:
    """Return a validator for a limited number of values."""

    def check(self: object, attribute: Attribute[Any], value: tuple[object, ...]) -> None:
        if len(value) > most:
            raise ValueError(f"{_where(self, attribute)}: {len(value)} {what}, at most {most}")
        for one in value:
            validator(self, attribute, one)

    return check


check_names = _each(check_name, CHECKS_MAX, "names")
check_numbers = _each(check_number, COORDINATE_DIMENSIONS_MAX, "dimensions")


def check_tags(self: object, attribute: Attribute[Any], value: tuple[object, ...]) -> None:
    """Refuse more tags than `TAGS_MAX`, or longer ones than `TAGS_CHARS_MAX` together."""
    if len(value) > TAGS_MAX:
        raise ValueError(f"{_where(self, attribute)}: {len(value)} tags, at most {TAGS_MAX}")
    size = 0
    for tag in value:
        check_text(self, attribute, tag)
        size += len(str(tag))
    if size > TAGS_CHARS_MAX:
        raise ValueError(
            f"{_where(self, attribute)} has {size} characters in all tags together, at most "
            f"{TAGS_CHARS_MAX} are allowed"
        )


def check_extensions(
    self: object, attribute: Attribute[Any], value: Mapping[object, object]
) -> None:
    """Refuse extensions that are too large, or not a mapping of str to str."""
    if not value:
        return
    where = _where(self, attribute)
    if len(value) > EXTENSIONS_MAX:
        raise ValueError(f"{where} has {len(value)} entries, at most {EXTENSIONS_MAX} are allowed")
    size = 0
    for key, text in value.items():
        check_text(self, attribute, key)
        check_text(self, attribute, text)
        size += len(str(text))
    if size > EXTENSIONS_CHARS_MAX:
        raise ValueError(f"{where} has {size} characters, at most {EXTENSIONS_CHARS_MAX}")


def check_meta(self: object, attribute: Attribute[Any], value: Mapping[object, object]) -> None:
    """Refuse metadata that is too large, or not a mapping of str to str."""
    if not value:
        return
    where = _where(self, attribute)
    if len(value) > META_PAIRS_MAX:
        raise ValueError(f"{where} has {len(value)} pairs, at most {META_PAIRS_MAX} are kept")
    for key, text in value.items():
        if not isinstance(key, str) or not isinstance(text, str):
            raise TypeError(f"{where} must map str to str, not {key!r} to {text!r}")
        if not 0 < len(key) <= META_KEY_CHARS_MAX or len(text) > META_VALUE_CHARS_MAX:
            raise ValueError(
                f"{where}[{key[:40]!r}]: keys have 1 to {META_KEY_CHARS_MAX} characters, values "
                f"at most {META_VALUE_CHARS_MAX}"
            )


def _where(self: object, attribute: Attribute[Any]) -> str:
    return f"{type(self).__name__}.{attribute.name}"


def seconds(value: object) -> Any:
    """Return a number of seconds as a float; `None` stays."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (float, int)):
        raise TypeError(f"a duration must be a number of seconds, not {value!r}")
    if not math.isfinite(value):
        raise ValueError(f"a duration must be finite, not {value}")
    return float(value)


def strings(value: object) -> tuple[Any, ...]:
    """Return several strings as a tuple; refuse a single string, which is also iterable."""
    if isinstance(value, str) or not isinstance(value, (tuple, list, Iterable)):
        raise TypeError(f"expected several strings, as in ('blue', 'v2'), not {value!r}")
    return tuple(value)


EMPTY: Mapping[str, Any] = MappingProxyType({})
"""Shared, because most mappings are empty."""


def floats(value: Iterable[float]) -> tuple[float, ...]:
    """Return several numbers as a tuple of floats."""
    return tuple(
        float(one) if isinstance(one, int) and not isinstance(one, bool) else one for one in value
    )


def frozen_mapping(value: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a read-only copy, sorted by name, so that equal mappings have equal encodings."""
    if not isinstance(value, (dict, Mapping)):  # the test for a dict is much faster
        raise TypeError(f"expected a mapping by name, not {value!r}")
    if not value:
        return EMPTY
    try:
        return MappingProxyType(dict(sorted(value.items())))
    except TypeError:
        return MappingProxyType(dict(value))  # mixed key types; the validator reports them


def mapping_field(validator: Validator = check_meta, *, kw_only: bool = False) -> Any:
    """Return a field with a read-only mapping, which is empty by default."""
    return field(
        factory=dict, kw_only=kw_only, converter=frozen_mapping, validator=validator, hash=False
    )


def clip(output: str) -> str:
    """Return a text with at most `OUTPUT_CHARS_MAX` characters."""
    return output[:OUTPUT_CHARS_MAX] if isinstance(output, str) else output


def check_key(_self: object, _attribute: Attribute[Any], value: object) -> None:
    """Refuse empty or too long keys."""
    if not isinstance(value, str):
        raise TypeError(f"a key must be a str, not {value!r}")
    if not 0 < len(value) <= KEY_CHARS_MAX:
        raise ValueError(f"a key has 1 to {KEY_CHARS_MAX} characters, not {len(value)}")


def check_value(_self: object, _attribute: Attribute[Any], value: object) -> None:
    """Refuse values that are too large, or not bytes."""
    if not isinstance(value, bytes):
        raise TypeError(f"a value must be bytes, not {type(value).__name__}")
    if len(value) > VALUE_BYTES_MAX:
        raise ValueError(
            f"a value has at most {VALUE_BYTES_MAX} bytes, not {len(value)}; store it elsewhere, "
            f"and write its address to the key"
        )
