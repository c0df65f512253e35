"""`catalog table`: the rows of the tables that an application has declared.

This program does not have the classes of the rows. So it shows them as they are sent, by the names
of their fields. It reads them as a subscriber does, with the same permissions.
"""

from __future__ import annotations

import json
import time
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from itertools import count
from typing import Any, Final

from attrs import asdict, evolve

import catalog
from catalog.errors import ProtocolError
from catalog.limits import CONTROL
from catalog.rpc.codec import MESSAGE_BYTES_MAX, PLAIN
from catalog.watch.requests import Tables, Watch
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import Table, print_json, print_text
from catalog_agent.cli.parameters import Count
from catalog_agent.exit_status import USAGE, Failure
from catalog_agent.table_rows import for_json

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
    """List the tables of your own features, or show and watch the rows of one.

    Values are shown as they are sent: bytes in Base64, and a time in UTC as seconds since 1970.
    With --watch and --json it prints one object per line: first all rows, then the changes.

    Args:
        where: Only the rows with a value in an index, as INDEX=VALUE; key=VALUE selects one row.
        watch: Then show each change.
        changes: Watch, and end after this many changes.

    """
    index, equals, value = where.partition("=")
    if not name and (where or watch or changes):
        raise Failure("which table? give its name", USAGE)
    if where and not (index and equals):
        raise Failure(f"--where is {where!r}, must be INDEX=VALUE", USAGE)
    async with via.connect(filtered=True) as client:
        if not name:
            found = [asdict(one) for one in await client.ask(Tables())]
            via.show(found, summary(found))
            return
        async with aclosing(_updates(client, Watch(name, index, value))) as updates:
            first = await anext(updates)
            if not (watch or changes):
                via.show(first["rows"], _rows(first["rows"]))
                return
            _print(first, as_json=via.json)
            for _ in range(changes) if changes else count():
                _print(await anext(updates), as_json=via.json)


def summary(tables: Sequence[Mapping[str, Any]]) -> Table:
    """Return the list of the tables."""
    rows = [(one["name"], one["feature"], one["rows"], ",".join(one["indexes"])) for one in tables]
    empty = "there is no table of an application that you may read"
    return Table(("table", "feature", "rows", "indexes"), rows, empty)


async def _updates(client: catalog.Catalog, start: Watch) -> AsyncGenerator[dict[str, Any], None]:
    """Yield all rows, then each change. All rows come again if the changes cannot be told."""
    request, source = start, None
    while True:
        update = await _ask(client, request)
        delta, items = update.delta, for_json(update.delta.items.decoded(PLAIN))
        if delta.since is None:
            source = update.epoch, update.permissions
            yield {"kind": "view", "index": delta.index, "rows": items}
        elif source != (update.epoch, update.permissions):  # another cluster, or other rights
            request = start
            continue
        else:
            for change in items:
                yield change
        request = evolve(start, after=delta.index)


async def _ask(client: catalog.Catalog, request: Watch) -> Any:
    try:
        return await client.ask(request)
    except ProtocolError as error:
        if f"the limit is {MESSAGE_BYTES_MAX}" not in str(error):
            raise
        raise Failure(
            f"the rows take more than the {MESSAGE_BYTES_MAX // 2**20} MiB of one answer: select "
            f"fewer with --where INDEX=VALUE; `catalog table` lists the indexes"
        ) from error


def _print(update: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        print_json(update, compact=True)
    elif update["kind"] == "view":
        print_text(_rows(update["rows"]))
    else:
        fields = _fields(update["row"])
        cells = " ".join(f"{_cell(name)}={_cell(one)}" for name, one in fields.items())
        print_text(f"{time.strftime('%H:%M:%S')}  {update['kind']:<7}  {cells}")


def _rows(rows: Sequence[Any]) -> Table:
    records = [_fields(row) for row in rows]
    names = list(dict.fromkeys(name for one in records for name in one))
    header = [_cell(name) for name in names]
    return Table(header, [[_cell(one.get(name)) for name in names] for one in records], "no rows")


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
