"""The node program for a replicated class: a server, or a client, whose callers are asyncio tasks.

The `load` command takes a `CallTemplate` string in its `call` field. The `call` command makes one
such call, `snapshot` takes a snapshot, and `catch_up` waits until the server is ready. Each
responds with an event of the same name.
"""

from __future__ import annotations

import asyncio
import sys
from argparse import Namespace
from functools import cache
from typing import Any

from quorum import aio
from quorum._cli.bench_harness.calls import CallTemplate
from quorum._cli.bench_harness.load import node_parser, node_settings, orders, run_load, say
from quorum._objects.failures import with_class_name
from quorum.errors import CommandFailed
from quorum.program import load_object


async def serve(options: Namespace) -> None:
    """Run the server or the client until the standard input is closed."""
    state = load_object(options.state)
    opening: Any
    if options.connect:
        opening = aio.connect([options.connect], getattr(state, "__orig_class__", type(state)))
    else:
        opening = aio.serve(state, **node_settings(options))
    async with opening as replica:
        # Cache the requests, so that `n` keeps counting.
        requests = cache(lambda text: CallTemplate(text, state).requests(replica))
        async for command in orders():
            try:
                match command["cmd"]:
                    case "role":
                        server = replica.server
                        say(ev="role", leader=server.is_leader and server.applied_index > 0)
                    case "load":
                        await run_load(requests(command["call"]), command)
                    case "call":
                        say(ev="call", result=f"{await requests(command['call'])()!r:.100}")
                    case "snapshot":
                        await replica.server.take_snapshot()
                        say(ev="snapshot")
                    case "catch_up":
                        while not await replica.is_ready():  # noqa: ASYNC110 - it has no event
                            await asyncio.sleep(0.02)
                        say(ev="catch_up")
            except CommandFailed as error:
                say(ev="failed", text=with_class_name(error))
            except Exception as error:  # noqa: BLE001 - the user gets it
                say(ev="failed", text=f"{type(error).__name__}: {error}")


if __name__ == "__main__":
    parser = node_parser(__doc__)
    parser.add_argument("state", metavar="MODULE:CLASS")
    parser.add_argument("--connect", metavar="HOST:PORT", help="be a client of this server")
    sys.stdout = sys.stderr  # what the class prints must not get between the events
    asyncio.run(serve(parser.parse_args()))
