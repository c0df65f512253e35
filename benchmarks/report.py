"""Regenerate the tables in benchmarks/results.md, and print the page or write it to a file.

    python -m benchmarks report --output benchmarks/results.md    # all tables
    python -m benchmarks report catch_up                          # only this one

Each table is delimited by a comment with its command line and by `<!-- end -->`. Install the peers
first, as benchmarks/README.md describes, or the tables will have no ratios.
"""

from __future__ import annotations

import datetime as dt
import json
import re
import shlex
import subprocess
import sys
import textwrap
from importlib.metadata import version
from pathlib import Path
from typing import Final

from attrs import frozen

from benchmarks.show import machine, parser_for

PAGE: Final = Path(__file__).resolve().with_name("results.md")
TABLE: Final = re.compile(
    r"<!-- python -m benchmarks (?P<command>(?P<name>\w+)[^\n]*) -->\n.*?<!-- end -->", re.DOTALL
)
Row = dict[str, str]


@frozen
class Recorded:
    """The text that `measure` wrote for one benchmark."""

    text: str

    @property
    def release(self) -> str:
        """The release that was measured, such as `0.9`."""
        return self.text.rpartition("*Release ")[2].partition(",")[0]

    @property
    def rows(self) -> list[Row]:
        """The cells of each row by their headings, except for empty cells."""
        lines = [line.split("|") for line in self.text.splitlines() if line.startswith("|")]
        keys, _rule, *rows = [[cell.strip() for cell in line] for line in lines]
        return [{key: cell for key, cell in zip(keys, row, strict=True) if cell} for row in rows]

    def row(self, *cells: str) -> Row:
        """Return the row that begins with these cells, or raise `KeyError`."""
        return {tuple(row.values())[: len(cells)]: row for row in self.rows}[cells]


def main(argv: list[str] | None = None) -> None:
    """Run the benchmarks that the page names, and put their output into it."""
    parser = parser_for(__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="default: all on the page")
    parser.add_argument("--page", type=Path, default=PAGE, help="default: benchmarks/results.md")
    parser.add_argument("--output", type=Path, help="by default the page is printed")
    options = parser.parse_args(argv)
    page = options.page.read_text()
    tables = list(TABLE.finditer(page))
    if unknown := set(options.names) - {table["name"] for table in tables}:
        parser.error(f"{options.page} has no table of {', '.join(sorted(unknown))}")
    failed = []
    for table in (table for table in tables if table["name"] in options.names or not options.names):
        try:
            page = page.replace(table[0], measure(table["command"], quick=options.quick))
        except subprocess.CalledProcessError as error:
            print(error.stdout, file=sys.stderr)
            failed.append(table["name"])
        if options.output:  # after each table, so that an interruption loses nothing
            options.output.write_text(page)
    if options.json:
        print(json.dumps({"benchmark": "report", "page": page}))
    else:
        print(f"written: {options.output}" if options.output else page.rstrip())
    if failed:
        raise SystemExit(f"These benchmarks failed and keep their old tables: {', '.join(failed)}")


def measure(command: str, *, quick: bool) -> str:
    """Run a benchmark in a process of its own. Return its output between the two comments."""
    print(f"$ python -m benchmarks {command}", file=sys.stderr)
    line = [sys.executable, "-m", "benchmarks", *shlex.split(command), *["--quick"] * quick]
    done = subprocess.run(line, check=True, stdout=subprocess.PIPE, text=True)
    today = dt.datetime.now(tz=dt.UTC).date()
    release = ".".join(version("quorumkit").split(".")[:2])
    source = f"*Release {release}, {today}, {machine()}: `python -m benchmarks {command}`.*"
    lines = map(wrapped, [*done.stdout.strip().splitlines(), "", source])
    return "\n".join([f"<!-- python -m benchmarks {command} -->", *lines, "<!-- end -->"])


def wrapped(line: str) -> str:
    """Wrap a line at the width of all our Markdown, unless it is a row of a table."""
    return line if line.startswith("|") else textwrap.fill(line, 100, break_on_hyphens=False)


if __name__ == "__main__":
    main()
