"""A connection to an agent in a thread of its own, which suits every kind of program."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

import trio
from attrs import field, frozen

import catalog
from catalog.config import DEFAULT_AGENT
from catalog.config.addresses import parse_address
from quorumkit.backoff import pauses
from quorumkit.errors import first_error
from quorumkit.system import require_real_threads

log = logging.getLogger("catalog")

RETRY_SECONDS: Final = (0.1, 2.0)
"""The first and the longest pause after an error."""
STOP_SECONDS: Final = 5.0
"""The time for which `Background.stop` waits for its thread."""
TLS_VARIABLES: Final = ("CATALOG_TLS_CA", "CATALOG_TLS_CERT", "CATALOG_TLS_KEY")


def _agent(address: str | None) -> str:
    address = address or os.environ.get("CATALOG_AGENT") or DEFAULT_AGENT
    parse_address(address)
    return address


def _token(token: str | None) -> str:
    if token is not None:
        return token
    if not (path := os.environ.get("CATALOG_TOKEN_FILE")):
        return os.environ.get("CATALOG_TOKEN", "")
    try:
        return Path(path).read_text(encoding="utf-8").strip()
    except OSError as error:
        raise catalog.ConfigError(f"$CATALOG_TOKEN_FILE cannot be read: {error}") from error


def _trust(trust: catalog.Trust | None) -> catalog.Trust | None:
    files = [Path(file) for name in TLS_VARIABLES if (file := os.environ.get(name))]
    if trust is not None or not files:
        return trust
    if len(files) < len(TLS_VARIABLES):
        raise catalog.ConfigError(f"set all of {', '.join(TLS_VARIABLES)}, or none of them")
    authority, certificate, key = files
    return catalog.Trust(authority, certificate, key)


@frozen
class AgentAccess:
    """The arguments for `catalog.connect`, with the variables of the command line as defaults."""

    address: str = field(converter=_agent)
    trust: catalog.Trust | None = field(converter=_trust)
    token: str = field(converter=_token, repr=False)

    async def keep_connected(
        self, work: Callable[[catalog.Catalog], Awaitable[None]], report: Callable[[str], None]
    ) -> None:
        """Run the work with a client until it returns; report each error, and start again."""

        async def connected() -> None:
            async with catalog.connect(self.address, trust=self.trust, token=self.token) as client:
                await work(client)

        await keep_trying(connected, report)


async def keep_trying(work: Callable[[], Awaitable[None]], report: Callable[[str], None]) -> None:
    """Run the work until it returns; after an error, report it, pause and start again."""
    last = ""
    for pause in pauses(*RETRY_SECONDS, Random()):
        try:
            return await work()
        except Exception as errors:
            error = first_error(errors)
            if str(error) != last:
                expected = isinstance(error, catalog.CatalogError)
                log.warning("trying again after an error: %s", error, exc_info=not expected)
            report(last := str(error))
        await trio.sleep(pause)
    return None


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

        self._thread = threading.Thread(target=trio.run, args=[main], name=name, daemon=True)
        self._thread.start()
        self._token = started.result()

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function in that thread, unless it has ended. A signal handler may use this."""
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function)

    def stop(self) -> None:
        """Cancel the task, and wait until it has ended."""
        self.call_soon(self._scope.cancel)
        self._thread.join(STOP_SECONDS)
