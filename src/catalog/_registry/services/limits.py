"""The limits of nodes, services and checks, with the validators that apply them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from attrs import Attribute

from catalog.limits import (
    NAME_CHARS_MAX,
    check_optional_name,
    check_text,
    field_name,
    integer_range,
    text_line,
)
from quorumkit._net.addresses import WILDCARDS

SERVICE_ID_CHARS_MAX = NAME_CHARS_MAX - 64
"""The maximum length of a service ID. Its checks' IDs contain it, and must be valid as well."""
URL_CHARS_MAX = 8192
TAGS_MAX = 1024
TAGS_CHARS_MAX = 64 * 1024
"""The maximum total length of one service's tags. A single tag may be a long routing rule."""
EXTENSIONS_MAX = 16
EXTENSIONS_CHARS_MAX = 64 * 1024
"""The maximum total length of one value's extensions; see `catalog.Service`."""
CHECKS_MAX = 64
"""The maximum number of checks per service."""
PORT_MAX = 65535
WEIGHT_MAX = 65535
"""The weight of an SRV record has 16 bits."""
LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")
"""Matches a DNS label that all resolvers accept."""


def is_host_name(name: str) -> bool:
    """Return whether a name consists of valid DNS labels. Registration does not require this."""
    return all(map(LABEL.fullmatch, name.split(".")))


check_service_id = text_line(SERVICE_ID_CHARS_MAX)
check_url = text_line(URL_CHARS_MAX)


def check_address(self: object, attribute: Attribute[Any], value: object) -> None:
    """Reject addresses that others cannot connect to; the empty string is accepted."""
    check_optional_name(self, attribute, value)
    if value in WILDCARDS:
        raise ValueError(
            f"{field_name(self, attribute)} {value!r} is an address to listen on, not one to "
            f"connect to; give the address that others reach"
        )


def check_port(self: object, attribute: Attribute[Any], value: object) -> None:
    """Reject invalid port numbers; 0 means that there is no port."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{field_name(self, attribute)} must be an int, not {value!r}")
    if not 0 <= value <= PORT_MAX:
        raise ValueError(
            f"{field_name(self, attribute)} must be 0 (none) to {PORT_MAX}, not {value}"
        )


check_weight = integer_range(0, WEIGHT_MAX, f"0 to {WEIGHT_MAX}")
check_threshold = integer_range(1, 1000, "a count of 1 to 1000")


def check_tags(self: object, attribute: Attribute[Any], value: tuple[object, ...]) -> None:
    """Accept at most `TAGS_MAX` strings, with at most `TAGS_CHARS_MAX` characters in total."""
    if len(value) > TAGS_MAX:
        raise ValueError(f"{field_name(self, attribute)}: {len(value)} tags, at most {TAGS_MAX}")
    total_chars = 0
    for tag in value:
        check_text(self, attribute, tag)
        total_chars += len(str(tag))
    if total_chars > TAGS_CHARS_MAX:
        raise ValueError(
            f"{field_name(self, attribute)} has {total_chars} characters in all tags together, "
            f"at most {TAGS_CHARS_MAX} are allowed"
        )


def check_extensions(
    self: object, attribute: Attribute[Any], value: Mapping[object, object]
) -> None:
    """Reject extensions that are too large, or not a mapping of str to str."""
    if not value:
        return
    name = field_name(self, attribute)
    if len(value) > EXTENSIONS_MAX:
        raise ValueError(f"{name} has {len(value)} entries, at most {EXTENSIONS_MAX} are allowed")
    total_chars = 0
    for key, text in value.items():
        check_text(self, attribute, key)
        check_text(self, attribute, text)
        total_chars += len(str(text))
    if total_chars > EXTENSIONS_CHARS_MAX:
        raise ValueError(f"{name} has {total_chars} characters, at most {EXTENSIONS_CHARS_MAX}")
