"""`catalog table`: the rows of the tables that an application has declared.

This program does not have the row classes, so it shows rows in their wire form, by field name. See
`catalog._registry.table_listing` for the permissions.
"""

from __future__ import annotations

import json
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from itertools import count
from typing import Any, Final

from attrs import asdict

from catalog.lowlevel import TableListing
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import CONTROL, Table, print_json, print_text
from catalog_agent.cli.parameters import Count
from catalog_agent.exit_status import USAGE, Failure
from catalog_agent.table_rows import read_rows, watch_rows
from quorumkit import ErrorCode, code_of

CELL_LENGTH_MAX: Final = 60
"""Longer values are cut, except with `--json`."""


async def table(
    name: str = "",
    /,
    *,
    where: str = "",
    watch: bool = False,
    changes: Count | None = None,
    via: Anywhere = ANYWHERE,
) -> None:
    """List a custom registry's tables, or show or watch a table's rows.

    Values are shown in their wire form: bytes as base64, and UTC times as seconds since 1970. With
    --watch and --json it prints one object per line: first all rows, then the changes.

    Args:
        where: Show only rows that match FIELD=VALUE. Use key=VALUE to select one row.
        watch: Keep running and show changes. Rapid changes may be coalesced.
        changes: Watch, and exit after this many changes.

    """
    field, equals, value = where.partition("=")
    if not name and (where or watch or changes):
        raise Failure("which table? give its name", USAGE)
    if where and not (field and equals):
        raise Failure(f"--where is {where!r}, must be FIELD=VALUE", USAGE)
    async with via.connect(filtered=True) as client:
        if not name:
            found = [asdict(table) for table in await client.read_stale(TableListing.tables)]
            via.show(found, summary(found))
            return
        with _suggest_where_if_too_large():
            if not (watch or changes):
                rows, _ = await read_rows(client, name, field, value)
                via.show(rows, _rows(rows))
                return
            async with aclosing(_updates(watch_rows(client, name, field, value))) as updates:
                for _ in range(1 + changes) if changes else count():
                    _print(await anext(updates), as_json=via.json)


def summary(tables: Sequence[Mapping[str, Any]]) -> Table:
    """Return the list of the tables."""
    rows = [
        (table["name"], table["feature"], table["rows"], ",".join(table["indexes"]))
        for table in tables
    ]
    empty = "there is no table of an application that you may read"
    return Table(("table", "feature", "rows", "indexes"), rows, empty)


async def _updates(results: AsyncIterator[dict[str, Any]]) -> AsyncGenerator[dict[str, Any], None]:
    """Yield all rows of the first result, and then how each result differs from the one before."""
    known = await anext(results)
    yield {"kind": "view", "rows": list(known.values())}
    async for rows in results:
        for key, row in rows.items():
            if key not in known or known[key] != row:
                yield {"kind": "updated" if key in known else "added", "row": row}
        for key, row in known.items():
            if key not in rows:
                yield {"kind": "removed", "row": row}
        known = rows


@contextmanager
def _suggest_where_if_too_large() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        if code_of(error) != ErrorCode.TOO_LARGE:
            raise
        raise Failure(
            "the rows are too large for one answer: select fewer with --where FIELD=VALUE; "
            "`catalog table` lists the fields"
        ) from error


def _print(update: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        print_json(update, compact=True)
    elif update["kind"] == "view":
        print_text(_rows(update["rows"]))
    else:
        fields = _fields(update["row"])
        cells = " ".join(f"{_cell(name)}={_cell(item)}" for name, item in fields.items())
        print_text(f"{time.strftime('%H:%M:%S')}  {update['kind']:<7}  {cells}")


def _rows(rows: Sequence[Any]) -> Table:
    records = [_fields(row) for row in rows]
    names = list(dict.fromkeys(name for record in records for name in record))
    header = [_cell(name) for name in names]
    return Table(
        header, [[_cell(record.get(name)) for name in names] for record in records], "no rows"
    )


def _fields(row: Any) -> dict[str, Any]:
    return row if isinstance(row, dict) else {"row": row}


def _cell(value: object) -> str:
    """Return a value as a short text, without characters that could control the terminal."""
    if value is None or value == "":
        return "-"
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    if len(text) > CELL_LENGTH_MAX:
        text = f"{text[: CELL_LENGTH_MAX - 3]}..."
    return CONTROL.sub("?", text)
