"""Durations in Go's notation: `15s`, `1h30m`, `1.5ms`. This project uses seconds.

Consul's clients send a duration as such a string or as a number of nanoseconds. Some responses use
strings, others nanoseconds.
"""

from __future__ import annotations

import re
from typing import Final

UNITS: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "\u00b5s": 1e-6,  # the micro sign
    "\u03bcs": 1e-6,  # the Greek letter
    "ms": 1e-3,
    "s": 1.0,
    "m": 60.0,
    "h": 3600.0,
}
PART: Final = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(UNITS)})")
NANOSECONDS_MAX: Final = 2**63
"""Go's longest duration, 292 years."""
TEXT_CHARS_MAX: Final = 64
"""Longer texts are refused without parsing."""


def parse_duration(value: object, *, what: str = "duration") -> float:
    """Convert a Go duration string, or a number of nanoseconds, to seconds.

    Raises:
        ValueError: it is neither; the message names `what`.

    """
    if isinstance(value, int | float) and not isinstance(value, bool):
        if not abs(value) <= NANOSECONDS_MAX:
            raise ValueError(f"{what}: invalid duration {value!r:.40}")
        return value / 1e9
    if isinstance(value, str) and value == "0":
        return 0.0
    if not isinstance(value, str) or not 0 < len(value) <= TEXT_CHARS_MAX:
        raise ValueError(f"{what}: invalid duration {str(value)[:TEXT_CHARS_MAX]!r}")
    sign, text = (-1.0, value[1:]) if value[0] == "-" else (1.0, value.removeprefix("+"))
    seconds = 0.0
    at = 0
    while at < len(text):
        part = PART.match(text, at)
        if part is None:
            break
        seconds += float(part[1]) * UNITS[part[2]]
        at = part.end()
    if not text or at < len(text):
        raise ValueError(f"{what}: invalid duration {value!r}, expected 15s, 1h30m or 500ms")
    return sign * seconds


def nanoseconds(seconds: float) -> int:
    """Return seconds as a whole number of nanoseconds."""
    return round(seconds * 1e9)


def format_duration(seconds: float) -> str:
    """Return seconds in Go's notation: `1m30s`, `20ms`, `0s`."""
    total = nanoseconds(seconds)
    sign, total = ("-", -total) if total < 0 else ("", total)
    if total < 10**9:
        for unit, size in (("ms", 10**6), ("\u00b5s", 10**3), ("ns", 1)):
            if total >= size:
                return sign + _decimal(total, size) + unit
        return "0s"
    minutes, rest = divmod(total, 60 * 10**9)
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return sign + text + _decimal(rest, 10**9) + "s"


def _decimal(count: int, size: int) -> str:
    """Return `count / size` without trailing zeros, exactly."""
    whole, rest = divmod(count, size)
    digits = str(rest).zfill(len(str(size)) - 1).rstrip("0") if rest else ""
    return f"{whole}.{digits}" if digits else str(whole)
