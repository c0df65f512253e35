"""A provider: a process that counts words over HTTP, and registers itself in the catalog.

`POST /count` takes plain text and returns `{"provider", "words", "distinct", "favourite"}`;
`GET /health` serves the agent's health check. With `--servers`, the provider has no agent, and
sends heartbeats instead. It runs until it is killed.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import re
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import Any

import trio

import catalog
from catalog import HttpCheck, Service
from catalog.lowlevel import parse_address
from quorumkit import Address, format_address

BODY_BYTES_MAX = 4 << 20
"""Longer texts are refused with 413."""
CHECK_TIMEOUT_SECONDS = 10.0
"""A killed provider refuses at once; the timeout is for one that hangs."""
RETRY_SECONDS = 0.2
WORD = re.compile(r"[^\W\d_]+")


def count_words(text: str) -> dict[str, int | str]:
    """Return the word count, the number of distinct words, and the most frequent word."""
    counts = Counter(word.lower() for word in WORD.findall(text))
    favourite = min(counts, key=lambda word: (-counts[word], word), default="")
    return {"words": counts.total(), "distinct": len(counts), "favourite": favourite}


class WordHandler(BaseHTTPRequestHandler):
    """One connection; HTTP/1.1, so that a consumer may keep it."""

    protocol_version = "HTTP/1.1"
    timeout = 30
    server: WordServer

    def do_GET(self) -> None:
        """Answer the health check."""
        if self.path == "/health":
            self._answer(200, {"provider": self.server.name, "answered": self.server.answered})
        else:
            self._answer(404, {"error": f"no {self.path} here; POST a text to /count"})

    def do_POST(self) -> None:
        """Count the words of the body."""
        length = self.headers.get("Content-Length", "")
        if self.path != "/count" or not length.isdecimal():
            self.close_connection = True
            self._answer(400, {"error": "POST a text to /count, with its Content-Length"})
        elif int(length) > BODY_BYTES_MAX:
            self.close_connection = True
            self._answer(413, {"error": f"at most {BODY_BYTES_MAX} bytes"})
        else:
            text = self.rfile.read(int(length)).decode("utf-8", errors="replace")
            self._answer(200, {"provider": self.server.name, **count_words(text)})
            self.server.answered += 1

    def _answer(self, status: int, body: dict[str, Any]) -> None:
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, format: str, *args: object) -> None:
        """Do not log requests, which would cost more than serving them."""


class WordServer(ThreadingHTTPServer):
    """The HTTP server; port 0 is replaced by a free one."""

    daemon_threads = True

    def __init__(self, name: str, bind: Address = ("127.0.0.1", 0)) -> None:
        super().__init__(bind, WordHandler)
        self.name = name
        self.answered = 0

    def server_bind(self) -> None:
        """Bind without looking up the machine's name, which can take half a minute on macOS."""
        TCPServer.server_bind(self)

    @property
    def address(self) -> Address:
        """The listening address."""
        host, port = self.server_address[:2]
        return str(host), port


async def offer(agent: str, server: WordServer, address: Address, interval: float) -> None:
    """Register the server at an agent, with an HTTP check, while this process runs."""
    host, port = address
    service = Service(
        "words",
        id=server.name,
        address=host,
        port=port,
        checks=(
            HttpCheck(
                f"http://{format_address(server.address)}/health",
                interval=interval,
                timeout=CHECK_TIMEOUT_SECONDS,
            ),
        ),
    )
    async with catalog.connect(agent, wait=True) as client:
        with contextlib.suppress(catalog.Unavailable, catalog.Indeterminate):
            await client.register(service)  # after an error the agent retries by itself
        await trio.sleep_forever()


async def offer_without_agent(servers: str, name: str, address: Address) -> None:
    """Register with the servers while this process runs. The block sends the heartbeats."""
    host, port = address
    service = Service("words", id=name, address=host, port=port)
    async with catalog.connect(servers, wait=True) as client:
        while True:
            with contextlib.suppress(catalog.Unavailable, catalog.Indeterminate):  # no leader yet
                async with client.registered(service):
                    await trio.sleep_forever()
            await trio.sleep(RETRY_SECONDS)


def main() -> None:
    """Serve and register until killed."""
    parser = argparse.ArgumentParser(
        prog="python -m catalog_agent.demo.provider", description=__doc__
    )
    registry = parser.add_mutually_exclusive_group(required=True)
    registry.add_argument("--agent")
    registry.add_argument("--servers", help="their addresses, separated by commas")
    parser.add_argument("--name", required=True)
    parser.add_argument("--bind", default="127.0.0.1:0")
    parser.add_argument("--advertise", help="where consumers reach it, if not at --bind")
    parser.add_argument("--interval", type=float, default=0.5)
    options = parser.parse_args()
    server = WordServer(options.name, parse_address(options.bind))
    address = parse_address(options.advertise) if options.advertise else server.address
    threading.Thread(target=server.serve_forever, daemon=True).start()
    if options.servers:
        trio.run(offer_without_agent, options.servers, options.name, address)
    else:
        trio.run(offer, options.agent, server, address, options.interval)


if __name__ == "__main__":
    main()
