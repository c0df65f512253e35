"""Runs the server with `quorum.process`.

It can never run in a thread of the application, where it would need the GIL. Python holds that
while it waits for a connection that another thread is using, and that thread waits for the server.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

from attrs import evolve

from quorum import QuorumError
from quorum.monitoring import serve_monitoring
from quorum.process.plan import NoProcess, make_plan
from quorum.process.worker import Worker
from quorum.settings import Settings, load_settings
from quorum_sqlite.server import LeaseClock, check_directory, open_database
from quorumkit.addresses import Address, parse_address
from quorumkit.bridge.callers import Facade
from quorumkit.bridge.from_threads import open_facade
from quorumkit.nursery import background_tasks
from quorumkit.system import require_real_threads


@asynccontextmanager
async def open_monitored(
    settings: Settings, database: Path | None, http: Address | None
) -> AsyncIterator[None]:
    """Run the server in this process, with its health checks and metrics at `http`."""
    async with open_database(settings, database) as server, background_tasks() as nursery:
        if http is not None:
            await nursery.start(serve_monitoring, server, http)
        yield


def as_worker(
    given: dict[str, Any], database: Path | None, http: str | None
) -> AbstractContextManager[object]:
    """Keep the server's process running during a block; see `quorum_sqlite.serve`."""
    require_real_threads("run `quorum-sqlite serve` beside this program, in place of this call")
    return open_facade(_keep_server(given, database, http), Facade, ChildProcessError)


@asynccontextmanager
async def _keep_server(
    given: dict[str, Any], database: Path | None, http: str | None
) -> AsyncIterator[None]:
    try:
        settings = load_settings(default_cluster="sqlite", **given)
        check_directory(settings.directory)
        details = database, None if http is None else parse_address(http)
        plan = make_plan(partial(open_monitored, settings, *details), settings, details)
        worker = Worker(settings, evolve(plan, clock=LeaseClock()))
        async with background_tasks() as nursery:
            nursery.start_soon(worker.run)
            await worker.may_begin.wait()
            yield
    except NoProcess as reason:
        raise ChildProcessError(
            f"the database server needs a process of its own, but {reason}. Run `quorum-sqlite "
            f"serve` beside this program. A bundle can call `quorum_sqlite.cli.main(['serve', "
            f"...])` in a second copy of itself"
        ) from None
    except (QuorumError, OSError, ValueError) as error:
        raise ChildProcessError(f"the database server has failed: {error}") from error
