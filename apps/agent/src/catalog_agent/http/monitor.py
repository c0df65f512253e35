"""The agent's log as a stream: `/v1/agent/monitor`.

The stream carries the lines that this process logs from now on, at the requested level or above.
Lines below the agent's own `log_level` are not available. A slow reader misses lines rather than
blocking the agent. The stream ends when its token may no longer read the agent.
"""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

import trio

from catalog import QuorumError
from catalog.operator import AgentStatus
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import TEXT, Receive, Response, Scope, Send, Stream

LEVELS: Final = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "err": logging.ERROR,
    "error": logging.ERROR,
}
LINES_MAX: Final = 512
"""Lines that wait for a reader."""
CHECK_SECONDS: Final = 5.0
"""The interval at which the permission of a stream without lines is checked."""
FORMAT: Final = "%(asctime)s [%(levelname)s] %(name)s: %(message)s"


async def monitor(call: HttpRequest) -> Response:
    """Stream the log until the client disconnects."""
    name = call.text("loglevel").lower() or "info"
    if name not in LEVELS:
        raise HttpError(400, f"Unknown log level: {name[:20]!r}; one of {', '.join(LEVELS)}")
    await call.catalog.call(AgentStatus.inspect)
    return Tail(call, LEVELS[name])


async def _while_permitted(
    call: HttpRequest, lines: trio.MemoryReceiveChannel[bytes]
) -> AsyncIterator[bytes]:
    """Yield the lines that have arrived, each time after checking the caller's permission."""
    while True:
        arrived = []
        with trio.move_on_after(CHECK_SECONDS), suppress(trio.WouldBlock):
            arrived.append(await lines.receive())
            while True:
                arrived.append(lines.receive_nowait())
        try:
            await call.catalog.call(AgentStatus.inspect)
        except QuorumError:
            return
        if arrived:
            yield b"".join(arrived)


class Tail(Stream):
    """A response that streams the log."""

    def __init__(self, call: HttpRequest, level: int) -> None:
        as_json = call.has("logjson")
        send, receive = trio.open_memory_channel[bytes](LINES_MAX)
        self._handler = Handler(level, send)
        self._handler.setFormatter(JsonFormatter() if as_json else logging.Formatter(FORMAT))
        super().__init__(parts=_while_permitted(call, receive), media_type=TEXT)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """See `Stream`."""
        logging.getLogger().addHandler(self._handler)
        try:
            await super().__call__(scope, receive, send)
        finally:
            logging.getLogger().removeHandler(self._handler)


class Handler(logging.Handler):
    """Passes lines to the response, from any thread."""

    def __init__(self, level: int, lines: trio.MemorySendChannel[bytes]) -> None:
        super().__init__(level)
        self._lines = lines
        self._token = trio.lowlevel.current_trio_token()

    def emit(self, record: logging.LogRecord) -> None:
        """See `logging.Handler`."""
        line = self.format(record) + "\n"
        self._token.run_sync_soon(self._put, line.encode(errors="replace"))

    def _put(self, line: bytes) -> None:
        with suppress(trio.WouldBlock, trio.BrokenResourceError):  # slow, or disconnected
            self._lines.send_nowait(line)


class JsonFormatter(logging.Formatter):
    """Formats each line as a JSON object with Consul's keys."""

    def format(self, record: logging.LogRecord) -> str:
        """See `logging.Formatter`."""
        return json.dumps(
            {
                "@level": record.levelname.lower(),
                "@message": record.getMessage(),
                "@module": record.name,
                "@timestamp": self.formatTime(record, "%Y-%m-%dT%H:%M:%S%z"),
            }
        )
