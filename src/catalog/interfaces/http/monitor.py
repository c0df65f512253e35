"""The agent's log as a stream: `/v1/agent/monitor`.

The stream has the lines that this process logs from now on, at the requested level or above. Lines
below the agent's own `log_level` do not exist. A slow reader misses lines: the agent does not wait.
"""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from typing import Final

import trio
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from catalog.cluster.requests import InspectAgent
from catalog.interfaces.http.endpoint import Call
from catalog.interfaces.http.errors import HttpError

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
FORMAT: Final = "%(asctime)s [%(levelname)s] %(name)s: %(message)s"


async def monitor(call: Call) -> Response:
    """Stream the log until the client disconnects."""
    name = call.text("loglevel").lower() or "info"
    if name not in LEVELS:
        raise HttpError(400, f"Unknown log level: {name[:20]!r}; one of {', '.join(LEVELS)}")
    await call.ask(InspectAgent())
    return Tail(LEVELS[name], as_json=call.has("logjson"))


class Tail(StreamingResponse):
    """A response that streams the log."""

    def __init__(self, level: int, *, as_json: bool) -> None:
        send, receive = trio.open_memory_channel[bytes](LINES_MAX)
        self._handler = Handler(level, send)
        self._handler.setFormatter(JsonFormatter() if as_json else logging.Formatter(FORMAT))
        super().__init__(receive, media_type="text/plain")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """See `StreamingResponse`."""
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
