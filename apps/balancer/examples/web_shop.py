"""An asyncio web application that registers itself, calls its own service and elects a leader.

    python web_shop.py                 an agent and two instances in this process
    python web_shop.py ann 10.0.0.11:9000 10.0.0.11:8300 ca.pem shop.pem shop.key

The second form runs one instance until SIGTERM. Its arguments are the instance's name and address,
the local agent's address, and the TLS files if the agent uses TLS. Set CATALOG_TOKEN if you need an
access token. Try `curl 10.0.0.11:9000/any` and `/leader`. The example needs Starlette, uvicorn and
httpx.

Prints:
    ann leads
    ann calls the service: hello from bob
    ann stops
    bob leads
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import httpx
import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from catalog import AgentConfig, HttpCheck, QuorumError, Service, aio
from catalog_balancer import Balancers, Registered
from catalog_balancer.httpx import AsyncTransport
from quorum import Tls


def shop(name: str, host: str, port: int, agent: str, tls: Tls | None = None) -> Registered:
    """Return the application. FastAPI takes the same `lifespan`."""
    check = HttpCheck(f"http://{host}:{port}/hello", id=f"shop-{name}", interval=1)
    service = Service("shop", id=name, address=host, port=port, checks=[check])
    token = os.environ.get("CATALOG_TOKEN", "")

    @asynccontextmanager
    async def lifespan(_app: Starlette) -> AsyncIterator[dict[str, Any]]:
        with Balancers(agent, tls=tls) as balancers:
            async with (
                aio.connect(agent, tls=tls, token=token, wait=True) as registry,
                httpx.AsyncClient(transport=AsyncTransport(balancers)) as http,
                asyncio.TaskGroup() as tasks,
            ):
                election = tasks.create_task(campaign(registry, name, check.id))
                yield {"name": name, "registry": registry, "http": http}
                election.cancel()

    routes = [Route("/hello", hello), Route("/any", call_any), Route("/leader", leader)]
    app = Starlette(routes=routes, lifespan=lifespan)
    return Registered(app, service, agent=agent, tls=tls)


async def campaign(registry: aio.Catalog, name: str, check_id: str) -> None:
    """Lead whenever this instance is elected.

    If the process is killed, its check fails within a second, which ends its leadership. The next
    leader starts after `lock_delay`, which gives the old leader time to notice and stop. If its
    check may fail while it is cut off from the servers, `lock_delay` must be at least the `ttl`.
    """
    while True:
        try:
            async with registry.elected(
                "shop/leader", name.encode(), service_checks=[check_id], lock_delay=2
            ):
                print(name, "leads", flush=True)
                await asyncio.Event().wait()  # the leader's work; cancelled if leadership is lost
        except QuorumError as error:  # also raised until the health check first passes
            print(f"{name} tries the election again: {error}", file=sys.stderr)
            await asyncio.sleep(1)


async def hello(request: Request) -> PlainTextResponse:
    """Respond to other instances and to the health check."""
    return PlainTextResponse(f"hello from {request.state.name}\n")


async def call_any(request: Request) -> PlainTextResponse:
    """Call any healthy instance. If one has failed, the load balancer tries another."""
    return PlainTextResponse((await request.state.http.get("http://shop/hello")).text)


async def leader(request: Request) -> PlainTextResponse:
    """Return the name of the current leader."""
    return PlainTextResponse((await request.state.registry.leader("shop/leader") or b"") + b"\n")


def run_one(
    name: str, address: str, agent: str, ca: str = "", cert: str = "", key: str = ""
) -> None:
    """Serve one instance until SIGTERM or SIGINT."""
    host, _, port = address.rpartition(":")
    app = shop(name, host, int(port), agent, Tls(ca=ca, cert=cert, key=key) if ca else None)
    uvicorn.run(app, host=host, port=int(port))


@asynccontextmanager
async def running(name: str, agent: str) -> AsyncIterator[str]:
    """Serve one instance on a free port during the block; yield its URL."""
    listener = socket.create_server(("127.0.0.1", 0))
    host, port = listener.getsockname()
    server = uvicorn.Server(uvicorn.Config(shop(name, host, port, agent), log_level="warning"))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(server.serve([listener]))
        yield f"http://{host}:{port}"
        server.should_exit = True


async def poll(url: str, wanted: str) -> str:
    """Poll a page until it contains the expected text."""
    async with httpx.AsyncClient(timeout=30, trust_env=False) as http:
        while True:
            text = (await http.get(url)).text
            await asyncio.sleep(0.2)
            if wanted in text:
                return text.strip()


async def demonstrate() -> None:
    """Start two instances, then stop the leader."""
    async with (
        aio.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent,
        AsyncExitStack() as last,
    ):
        async with running("ann", agent.address) as ann:
            await poll(f"{ann}/leader", "ann")
            bob = await last.enter_async_context(running("bob", agent.address))
            print("ann calls the service:", await poll(f"{ann}/any", "bob"))
            print("ann stops")
        await poll(f"{bob}/leader", "bob")


if __name__ == "__main__":
    if sys.argv[1:]:
        run_one(*sys.argv[1:])
    else:
        asyncio.run(demonstrate())
