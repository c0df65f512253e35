"""An agent connection that runs in its own thread, so that any kind of program can use it."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import suppress
from logging import WARNING
from math import inf
from pathlib import Path
from random import Random
from typing import Final, TypeVar

import sniffio
import trio

import catalog
from catalog_balancer.log import log_event
from quorum import Tls
from quorumkit import (
    Outage,
    address_list,
    background_tasks,
    explain_failed_start,
    first_error,
    parse_address,
    pauses,
    read_text_file,
    require_real_threads,
)

T = TypeVar("T")

DEFAULT_AGENT: Final = "127.0.0.1:8300"
"""The address of an agent whose settings name no other."""
RETRY_SECONDS: Final = (0.1, 2.0)
"""The first and the longest pause after an error."""
RECOVERY_SECONDS: Final = 15.0
"""Work that runs for this time has recovered. A request that gets no answer fails sooner."""
STOP_SECONDS: Final = 5.0
"""The time for which `Background.stop` waits for its thread."""
TOKEN_POLL_SECONDS: Final = 1.0
"""The time between two reads of the token file."""
TLS_VARIABLES: Final = ("CATALOG_TLS_CA", "CATALOG_TLS_CERT", "CATALOG_TLS_KEY")

_tasks: set[asyncio.Task[None]] = set()
"""The tasks of `EventLoop.start_soon`, to which asyncio has only weak references."""


def _agent(address: str | Iterable[str] | None) -> str:
    addresses = address_list(address or os.environ.get("CATALOG_AGENT") or DEFAULT_AGENT)
    for given in addresses:
        if not isinstance(given, str):
            raise catalog.ConfigError(
                f"address must be a string of the form host:port, not {given!r:.100}"
            )
        try:
            parse_address(given)
        except ValueError as error:
            raise catalog.ConfigError(f"address must be host:port: {error}") from error
    return ",".join(addresses)


def _tls(tls: Tls | None) -> Tls | None:
    files = [Path(file) for name in TLS_VARIABLES if (file := os.environ.get(name))]
    if tls is not None or not files:
        return tls
    if len(files) < len(TLS_VARIABLES):
        raise catalog.ConfigError(f"set all of {', '.join(TLS_VARIABLES)}, or none of them")
    ca, cert, key = files
    return Tls(ca=ca, cert=cert, key=key)


class AgentAccess:
    """The arguments for `catalog.connect`, with the variables of the command line as defaults."""

    def __init__(
        self,
        address: str | None,
        tls: Tls | None,
        token: str | None,
        secret: str | None = None,
        registry_type: type[catalog.BaseRegistry] = catalog.Registry,
        *,
        cache_dir: str | Path | None = None,
    ) -> None:
        self._cache_dir = cache_dir
        self.address = _agent(address)
        self.tls = _tls(tls)
        self._secret = secret
        self._registry_type = registry_type
        self._token_file = os.environ.get("CATALOG_TOKEN_FILE", "") if token is None else ""
        self.token = os.environ.get("CATALOG_TOKEN", "") if token is None else token
        if self._token_file:
            try:
                self.token = self._read_token()
            except (OSError, ValueError) as error:
                raise catalog.ConfigError(f"$CATALOG_TOKEN_FILE cannot be read: {error}") from error

    async def keep_connected(
        self,
        work: Callable[[catalog.Catalog], Awaitable[None]],
        report: Callable[[str], None],
        *,
        overlap: float = 0.0,
    ) -> None:
        """Run the work with a client until cancelled; start it again after each error.

        It is also started again when the token file changes. The work with the old token then
        continues for `overlap` seconds. All runs share one connection, which stays with its first
        cluster.
        """

        async def run(client: catalog.Catalog, scope: trio.CancelScope) -> None:
            with scope:
                await keep_trying(lambda: work(client.with_token(self._current_token())), report)

        async def connected() -> None:
            async with (
                catalog.connect(
                    self.address,
                    self._registry_type,
                    cache_dir=self._cache_dir,
                    secret=self._secret,
                    tls=self.tls,
                ) as client,
                trio.open_nursery() as nursery,
            ):
                while True:
                    token = self._current_token()
                    scope = trio.CancelScope()
                    nursery.start_soon(run, client, scope)
                    while token == self._current_token():  # noqa: ASYNC110 - a file has no event
                        await trio.sleep(TOKEN_POLL_SECONDS if self._token_file else inf)
                    scope.deadline = trio.current_time() + overlap

        await keep_trying(connected, report)

    def _current_token(self) -> str:
        """Return the token. A file that is missing or empty is being replaced, and is ignored."""
        if self._token_file:
            with suppress(OSError, ValueError):
                self.token = self._read_token() or self.token
        return self.token

    def _read_token(self) -> str:
        return read_text_file(self._token_file).strip()


async def keep_trying(work: Callable[[], Awaitable[T]], report: Callable[[str], None]) -> T:
    """Run the work until it returns; after an error, report it, pause and start again."""
    outage = Outage()

    async def log_recovery() -> None:
        await trio.sleep(RECOVERY_SECONDS)
        if outage.ended():
            text = "trying again has worked: no error for %(seconds)g s"
            log_event(WARNING, "balancer_goes_on", text, seconds=RECOVERY_SECONDS)

    pause = pauses(*RETRY_SECONDS, Random())
    while True:
        try:
            async with background_tasks() as nursery:
                nursery.start_soon(log_recovery)
                return await work()
        except Exception as errors:  # noqa: BLE001 - it is logged with its traceback
            error = first_error(errors)
            if outage.failed(str(error), trio.current_time()):
                expected = isinstance(error, catalog.QuorumError)
                text = "trying again after an error: %(error)s"
                log_event(WARNING, "balancer_waits", text, error=str(error), exc_info=not expected)
            report(str(error))
        await trio.sleep(next(pause))


class EventLoop:
    """The running event loop of asyncio or trio, for use by other threads."""

    def __init__(self) -> None:
        is_trio = sniffio.current_async_library() == "trio"
        self._loop = trio.lowlevel.current_trio_token() if is_trio else asyncio.get_running_loop()

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function in the loop, unless the loop has stopped."""
        with suppress(RuntimeError):
            if isinstance(self._loop, trio.lowlevel.TrioToken):
                self._loop.run_sync_soon(function)
            else:
                self._loop.call_soon_threadsafe(function)

    def start_soon(self, function: Callable[[], Coroutine[None, None, None]]) -> None:
        """Start a task in the loop, unless the loop has stopped. It must raise no exception."""

        def start() -> None:
            if isinstance(self._loop, trio.lowlevel.TrioToken):
                with suppress(RuntimeError):
                    trio.lowlevel.spawn_system_task(function)
            else:
                _tasks.add(task := self._loop.create_task(function()))
                task.add_done_callback(_tasks.discard)

        self.call_soon(start)

    async def wait_for(self, awaitable: Awaitable[T]) -> T:
        """Await something in the loop, for a trio task of another thread. Pass on cancellation."""
        scope = trio.CancelScope()
        future: Future[T] = Future()

        async def in_asyncio() -> T:
            return await awaitable

        async def in_trio() -> None:
            with scope:
                try:
                    future.set_result(await awaitable)
                except Exception as error:  # noqa: BLE001 - the caller raises it
                    future.set_exception(error)

        cancel: Callable[[], object]
        if isinstance(self._loop, trio.lowlevel.TrioToken):
            self.start_soon(in_trio)
            cancel = scope.cancel
        else:
            future = asyncio.run_coroutine_threadsafe(in_asyncio(), self._loop)
            cancel = future.cancel
        done = trio.Event()
        own_loop = EventLoop()
        future.add_done_callback(lambda _: own_loop.call_soon(done.set))
        try:
            await done.wait()
        finally:
            self.call_soon(cancel)
        return future.result()


class Background:
    """A daemon thread that runs one trio task."""

    def __init__(self, name: str, task: Callable[[], Awaitable[None]]) -> None:
        require_real_threads()
        self._scope = trio.CancelScope()
        started: Future[trio.lowlevel.TrioToken] = Future()

        async def main() -> None:
            started.set_result(trio.lowlevel.current_trio_token())
            with self._scope:
                await task()

        def run() -> None:
            try:
                trio.run(main)
            except Exception as error:
                if started.done():
                    raise
                started.set_exception(explain_failed_start(error))

        self._thread = threading.Thread(target=run, name=name, daemon=True)
        self._thread.start()
        self._token = started.result()

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function in the thread, if it is still running. Safe in a signal handler."""
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function)

    def stop(self) -> None:
        """Cancel the task and wait for it to finish."""
        self.call_soon(self._scope.cancel)
        self._thread.join(STOP_SECONDS)
