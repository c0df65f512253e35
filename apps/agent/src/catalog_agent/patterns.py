"""Regular expressions from users, matched in linear time.

Users send patterns with events, prepared queries and filters, and servers and agents match them.
Python's own engine backtracks: one short pattern can keep it busy for hours. RE2 runs in linear
time for any pattern, and its syntax is the one that Consul accepts.
"""

from __future__ import annotations

from typing import Any, Final

import re2
from attrs import Attribute

from catalog.limits import check_text

PATTERN_CHARS_MAX: Final = 1024
PROGRAM_BYTES_MAX: Final = 128 * 1024
"""Memory of one compiled pattern: it limits the time for compiling to a few milliseconds."""


class Pattern:
    """A compiled regular expression in RE2's syntax.

    Raises:
        ValueError: the text is not a valid pattern, or its program would be too large.

    """

    def __init__(self, text: str) -> None:
        if len(text) > PATTERN_CHARS_MAX:
            raise ValueError(
                f"a pattern has at most {PATTERN_CHARS_MAX} characters, not {len(text)}"
            )
        options = re2.Options()
        options.max_mem = PROGRAM_BYTES_MAX
        options.log_errors = False  # they are raised
        try:
            self._compiled = re2.compile(text, options)
        except (re2.error, UnicodeEncodeError) as error:
            raise ValueError(f"{text!r} is not a valid regular expression: {error}") from error

    def found_in(self, text: str) -> bool:
        """Return whether any part of the text matches."""
        return self._compiled.search(text) is not None

    def groups(self, text: str) -> tuple[str, ...]:
        """Return the first match and its groups, or an empty tuple if nothing matches."""
        match = self._compiled.search(text)
        if match is None:
            return ()
        return (match[0], *(group or "" for group in match.groups()))


def check_pattern(self: object, attribute: Attribute[Any], value: str) -> None:
    """Reject a field that is not a valid pattern."""
    check_text(self, attribute, value)
    if value:
        Pattern(value)
