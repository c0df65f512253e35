"""The command's output: aligned tables for people, JSON for scripts.

Tables are coloured if the output is a terminal (see `NO_COLOR` and `TERM`).
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from attrs import frozen

GAP = "  "
CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Characters that could control the terminal, or that UTF-8 cannot encode."""
STYLES: Mapping[str, str] = {
    "alive": "green",
    "passing": "green",
    "leader": "bold green",
    "suspect": "yellow",
    "warning": "yellow",
    "candidate": "yellow",
    "dead": "red",
    "failed": "red",
    "critical": "red",
    "left": "dim",
}
"""The colours of status words in table cells."""


@frozen
class Table:
    """Rows of output under a header."""

    header: Sequence[str]
    rows: Sequence[Sequence[object]]
    empty: str = ""
    """The line that replaces a table without rows; by default the header is printed."""


def say(line: str = "") -> None:
    """Print one line to standard output and flush it, because the reader may be a pipe."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def print_json(value: Any, *, compact: bool = False) -> None:
    """Print a value as JSON; compact: on one line, for streams."""
    # `default` makes dicts of read-only mappings.
    say(json.dumps(value, indent=None if compact else 2, ensure_ascii=False, default=dict))


def table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> list[str]:
    """Return a header and rows as aligned lines; numbers are right-aligned."""
    cells = [[str(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(header, *cells, strict=True)]
    right = [bool(cells) and all(row[at].isdecimal() for row in cells) for at in range(len(header))]
    return [
        GAP.join(
            cell.rjust(width) if is_right else cell.ljust(width)
            for cell, width, is_right in zip(line, widths, right, strict=True)
        ).rstrip()
        for line in [list(header), *cells]
    ]


def print_text(*items: str | Table) -> None:
    """Print lines and tables."""
    for item in items:
        if isinstance(item, str):
            say(item)
        elif item.rows or not item.empty:
            say_coloured(table([name.upper() for name in item.header], item.rows))
        else:
            say(item.empty)


def say_coloured(lines: Iterable[str]) -> None:
    """Print lines; on a terminal the first one is bold, and words for a status have a colour."""
    first, *rest = lines
    if not sys.stdout.isatty():
        for line in [first, *rest]:
            say(line)
        return
    from rich.console import Console  # noqa: PLC0415 - scripts and agents do not need it
    from rich.text import Text  # noqa: PLC0415

    console = Console(highlight=False, soft_wrap=True)
    console.print(Text(first, style="bold"))
    for line in rest:
        text = Text(line)
        for word, style in STYLES.items():
            text.highlight_regex(rf"(?<!\S){word}(?!\S)", style)
        console.print(text)


def yes_or_no(value: object) -> str:
    """Format a boolean for a table."""
    return "yes" if value else "no"
