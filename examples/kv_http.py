"""A replicated key-value store with an HTTP API: a complete service built on `quorum`.

    python examples/kv_http.py               three servers in this process, and a client
    python examples/kv_http.py kv.toml       one server, until SIGTERM; deploy/kv.toml is an example

    curl -X PUT -d green 10.0.0.1:8080/keys/color      any server will do
    curl 10.0.0.2:8080/keys/color

It needs `pip install hypercorn starlette prometheus-client cryptography`, and `httpx` for the
client. The secret in kv.toml protects only the Raft port, so keep the HTTP port private. The
runbooks in docs/raft/operations.md and docs/raft/restores.md use this service.

Prints:
    PUT /keys/color green: 200 ok
    GET /keys/color: 200 green
    GET /keys/shape: 404 there is no such key
    GET /health/ready: 200 on every server
    GET /metrics: quorum_has_leader is 1 on every server
"""

from __future__ import annotations

import json
import logging
import signal
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import attrs
import hypercorn.trio
import trio
from hypercorn.config import Config as HttpConfig
from prometheus_client import CollectorRegistry, generate_latest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, RedirectResponse, Response
from starlette.routing import Route

from quorum import QuorumError, Replica, command, serve
from quorum.errors import NotLeader
from quorum.health import check
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica
from quorum.metrics import ServerCollector  # provisional
from quorum.settings import load_settings  # provisional

HTTP_PORT = 8080
"""The HTTP port. The host is the same as for Raft."""
SECONDS_MAX = 5.0
"""The request timeout in seconds, after which the outcome is unknown."""


@attrs.define
class Keys:
    """The replicated state."""

    values: dict[str, str] = attrs.Factory(dict)

    @command
    def put(self, key: str, value: str) -> None:
        """Set a key."""
        self.values[key] = value

    @command
    def delete(self, key: str) -> None:
        """Delete a key if it exists."""
        self.values.pop(key, None)


class Api:
    """One server's HTTP API."""

    def __init__(self, replica: Replica[Keys]) -> None:
        self.replica, self.server = replica, replica.server
        self.registry = CollectorRegistry()
        self.registry.register(ServerCollector(self.server))
        routes: dict[str, tuple[str, Callable[[Request], Awaitable[Response]]]] = {
            "/keys/{key}": ("GET PUT DELETE", self.key),
            "/members": ("GET", self.members),
            "/members/{name}": ("PUT DELETE", self.member),
            "/leader": ("POST", self.leader),
            "/health/live": ("GET", self.live),
            "/health/ready": ("GET", self.ready),
            "/metrics": ("GET", self.metrics),
        }
        self.app = Starlette(
            routes=[
                Route(path, partial(self.answer, handler), methods=methods.split())
                for path, (methods, handler) in routes.items()
            ]
        )

    async def answer(
        self, handler: Callable[[Request], Awaitable[Response]], request: Request
    ) -> Response:
        """Handle a request, mapping errors to a status code and a helpful message."""
        try:
            with trio.fail_after(SECONDS_MAX):
                return await handler(request)
        except NotLeader as error:
            addresses = dict(self.server.statistics().members.addresses)
            if error.leader not in addresses:
                return PlainTextResponse(f"{error}\n", 503)
            host = addresses[error.leader].rpartition(":")[0]
            return RedirectResponse(request.url.replace(netloc=f"{host}:{HTTP_PORT}"), 307)
        except (QuorumError, ValueError) as error:
            return PlainTextResponse(f"{error}\n", 409)
        except trio.TooSlowError:
            text = "no majority answered in time; what was asked for may have happened, or may yet"
            return PlainTextResponse(f"{text}\n", 504)

    async def key(self, request: Request) -> Response:
        """Read, set or delete a key. Reads are linearizable."""
        key = request.path_params["key"]
        if request.method == "GET":
            value = await self.replica.read(lambda keys: keys.values.get(key))
            return PlainTextResponse(
                value or "there is no such key\n", 404 if value is None else 200
            )
        if request.method == "PUT":
            await self.replica.do(Keys.put, key, (await request.body()).decode())
        else:
            await self.replica.do(Keys.delete, key)
        return PlainTextResponse("ok\n")

    async def members(self, _: Request) -> Response:
        """Return the cluster's members, as this server knows them."""
        return JSONResponse(attrs.asdict(self.server.statistics().members))

    async def member(self, request: Request) -> Response:
        """Add or remove a server. The body is its address; `?replaces=` names an old server."""
        name, old = request.path_params["name"], request.query_params.get("replaces")
        if request.method == "DELETE":
            await self.server.remove_member(name)
            return PlainTextResponse(f"{name} is no longer a member\n")
        address = (await request.body()).decode().strip()
        if old is None:
            await self.server.add_member(name, address)
        else:
            await self.server.replace_member(old, name, address)
        return PlainTextResponse(f"{name} is in, and votes as soon as it has caught up\n")

    async def leader(self, _: Request) -> Response:
        """Transfer leadership to another server."""
        await self.server.transfer_leadership()
        return PlainTextResponse("ok\n")

    async def live(self, _: Request) -> Response:
        """Answer the liveness probe, which always succeeds."""
        return PlainTextResponse("live\n")

    async def ready(self, _: Request) -> Response:
        """Answer the readiness probe, with the reason if the server is not ready."""
        readiness = check(self.server.statistics())
        return JSONResponse(attrs.asdict(readiness), 200 if readiness.ready else 503)

    async def metrics(self, _: Request) -> Response:
        """Return the metrics for Prometheus."""
        return Response(generate_latest(self.registry), media_type="text/plain; version=0.0.4")


class JsonLines(logging.Formatter):
    """Formats each log record as one line of JSON, including the fields from `quorum`."""

    usual = vars(logging.makeLogRecord({})).keys()

    def format(self, record: logging.LogRecord) -> str:
        """See `logging.Formatter`."""
        fields = {name: value for name, value in vars(record).items() if name not in self.usual}
        line = {"time": record.created, "level": record.levelname, "text": record.getMessage()}
        return json.dumps(line | fields, default=str)


async def run_server(path: str) -> None:
    """Run one server until a signal arrives."""
    host = (load_settings(path).bind or "127.0.0.1:0").rpartition(":")[0]
    http = HttpConfig.from_mapping(bind=f"{host}:{HTTP_PORT}", errorlog=logging.getLogger("http"))
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with serve(Keys(), file=path) as replica, trio.open_nursery() as nursery:
            app: Any = Api(replica).app  # the two spell ASGI's types differently
            nursery.start_soon(partial(hypercorn.trio.serve, app, http))
            await anext(signals)
            nursery.cancel_scope.cancel()


async def demonstrate() -> None:
    """Run three in-memory servers and a client in this process."""
    import httpx  # noqa: PLC0415 - only the client needs it

    names = ("ann", "bob", "cem")
    members = Members(names, addresses=[(name, f"{name}:8300") for name in names])
    network = MemoryNetwork()
    transports: dict[str, httpx.AsyncBaseTransport | None] = {}

    async def serve_in_memory(name: str, *, task_status: trio.TaskStatus[None]) -> None:
        storage, links = MemoryStorage(members=members), network.link(name)
        async with open_replica(name, Keys(), storage=storage, links=links) as replica:
            transports[f"http://{name}"] = httpx.ASGITransport(Api(replica).app)
            await replica.server.wait_leader()
            task_status.started()
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        async with trio.open_nursery() as starting:
            for name in names:
                starting.start_soon(nursery.start, serve_in_memory, name)
        async with httpx.AsyncClient(mounts=transports, follow_redirects=True) as client:
            ann = f"http://ann:{HTTP_PORT}"
            answer = await client.put(f"{ann}/keys/color", content="green")
            print(f"PUT /keys/color green: {answer.status_code} {answer.text.strip()}")
            for key in ("color", "shape"):
                answer = await client.get(f"{ann}/keys/{key}")
                print(f"GET /keys/{key}: {answer.status_code} {answer.text.strip()}")
            ready = {
                (await client.get(f"http://{name}/health/ready")).status_code for name in names
            }
            print("GET /health/ready:", *ready, "on every server")
            for name in names:
                metrics = (await client.get(f"http://{name}/metrics")).text
                assert f'quorum_has_leader{{server="{name}"}} 1.0' in metrics
            print("GET /metrics: quorum_has_leader is 1 on every server")
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    if len(sys.argv) == 2:
        logs = logging.StreamHandler()
        logs.setFormatter(JsonLines())
        logging.basicConfig(level=logging.INFO, handlers=[logs])
        trio.run(run_server, sys.argv[1])
    else:
        trio.run(demonstrate)
