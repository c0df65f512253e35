"""The tables that an application has declared: `/v1/tables`. Consul lacks this.

The rows are read as `catalog table` reads them.
"""

from __future__ import annotations

from attrs import asdict

from catalog import Refused
from catalog.lowlevel import UNKNOWN_TABLE, TableListing
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Response
from catalog_agent.table_rows import read_rows


async def tables(call: HttpRequest) -> Response:
    """List the tables that the token may read, with their indexes and the number of their rows."""
    return call.json(
        [asdict(table) for table in await call.catalog.read_stale(TableListing.tables)]
    )


async def rows(call: HttpRequest) -> Response:
    """Return the number of a table's rows, and the first `limit` of them; this is a blocking query.

    `where=FIELD=VALUE` selects rows by one of their fields.
    """
    name = call.part("name", missing="Missing table name")
    options = call.options
    field, _, value = call.text("where").partition("=")
    try:
        found, index = await read_rows(
            call.catalog, name, field, value, options.index, options.wait
        )
    except Refused as refused:
        if refused.code != UNKNOWN_TABLE:
            raise
        raise HttpError(404, "Table not found") from None
    answer = {"count": len(found), "rows": found[: call.number("limit")]}
    return call.json(answer, headers={b"x-consul-index": b"%d" % index})
