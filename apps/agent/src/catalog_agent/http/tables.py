"""The tables that an application has declared: `/v1/tables`. Consul lacks this.

The rows are read as `catalog table` reads them, with the permissions of a subscriber.
"""

from __future__ import annotations

from attrs import asdict, evolve

from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.rpc.codec import PLAIN
from catalog.watch.requests import Tables, Watch
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Response
from catalog_agent.table_rows import for_json


async def tables(call: HttpRequest) -> Response:
    """List the tables that the token may read, with their indexes and the number of their rows."""
    return call.json([asdict(one) for one in await call.ask(Tables())])


async def rows(call: HttpRequest) -> Response:
    """Return the number of a table's rows, and the first `limit` of them; this is a blocking query.

    `where=INDEX=VALUE` selects rows by an index.
    """
    name, options = call.part("name", missing="Missing table name"), call.options
    if all(one.name != name for one in await call.ask(Tables())):
        raise HttpError(404, "Table not found")
    index, _, value = call.text("where").partition("=")
    watch = Watch(name, index, value)
    if options.index:
        wait = max(options.wait, INTERVAL_SECONDS_MIN)
        await call.ask(evolve(watch, after=options.index, wait=wait))
    delta = (await call.ask(watch)).delta
    found = delta.items.decoded(PLAIN)
    answer = {"count": len(found), "rows": for_json(found[: call.number("limit")])}
    return call.json(answer, headers={b"x-consul-index": b"%d" % max(delta.index, 1)})
