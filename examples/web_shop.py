"""An asyncio web application that registers itself, calls its other instances and elects a leader.

    python examples/web_shop.py                 an agent and two instances in this process
    python examples/web_shop.py ann 10.0.0.11:9000 10.0.0.11:8300 ca.pem shop.pem shop.key

The second form runs one instance until SIGTERM. Its arguments are a name, its own address, that of
the agent on its machine, and the TLS files if the agent has TLS. CATALOG_TOKEN may hold an access
token. Try `curl 10.0.0.11:9000/others` and `/leader`. It needs the extras `http` and `checks`.

Prints:
    ann leads
    ann calls the others: hello from bob
    ann stops
    bob leads
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import httpx
from hypercorn import Config
from hypercorn.asyncio import serve
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from catalog import AgentConfig, CatalogError, HttpCheck, Service, Trust, aio


def shop(name: str, host: str, port: int, agent: str, trust: Trust | None) -> Any:
    """Return the application. FastAPI takes the same `lifespan`."""
    check = HttpCheck(
        f"http://{host}:{port}/hello", id=f"shop-{name}", interval=1, deregister_critical_after=600
    )
    service = Service("shop", id=name, address=host, port=port, checks=[check])
    token = os.environ.get("CATALOG_TOKEN", "")

    @asynccontextmanager
    async def lifespan(_app: Starlette) -> AsyncIterator[dict[str, Any]]:
        async with (
            aio.connect(agent, trust=trust, token=token, wait=True) as registry,
            registry.registered(service),
            registry.subscribe("shop") as shops,
            httpx.AsyncClient(timeout=2, trust_env=False) as http,
            asyncio.TaskGroup() as tasks,
        ):
            election = tasks.create_task(campaign(registry, name, check.id))
            yield {"name": name, "registry": registry, "shops": shops, "http": http}
            election.cancel()

    routes = [Route("/hello", hello), Route("/others", others), Route("/leader", leader)]
    return Starlette(routes=routes, lifespan=lifespan)


async def campaign(registry: aio.Catalog, name: str, check_id: str) -> None:
    """Lead whenever this instance is elected.

    If the process is killed, its check fails within a second, which ends its leadership. The next
    leader starts after `lock_delay`: the time that a leader has to notice its loss and stop.
    """
    while True:
        try:
            async with registry.elected(
                "shop/leader", name.encode(), service_checks=[check_id], lock_delay=2
            ):
                print(name, "leads", flush=True)
                await asyncio.Event().wait()  # the leader's work; a loss of leadership cancels it
        except CatalogError as error:  # also until the check has passed for the first time
            print(f"{name} tries the election again: {error}", file=sys.stderr)
            await asyncio.sleep(1)


async def hello(request: Request) -> PlainTextResponse:
    """Answer other instances, and the health check."""
    return PlainTextResponse(f"hello from {request.state.name}\n")


async def others(request: Request) -> PlainTextResponse:
    """Call the other healthy instances. The view is a local copy: it needs no server."""
    view = await request.state.shops.view
    answers = []
    for one in view.select(healthy=True).instances:
        if one.service.id != request.state.name:
            with suppress(httpx.TransportError):  # it has failed, and its check will notice
                url = f"http://{one.address}:{one.service.port}/hello"
                answers.append((await request.state.http.get(url)).text)
    return PlainTextResponse("".join(answers))


async def leader(request: Request) -> PlainTextResponse:
    """Name the instance that leads."""
    return PlainTextResponse((await request.state.registry.leader("shop/leader") or b"") + b"\n")


@asynccontextmanager
async def running(name: str, address: str, agent: str, *tls: str) -> AsyncIterator[str]:
    """Serve one instance during the block; yield its URL."""
    host, _, wanted = address.rpartition(":")
    listener = socket.create_server((host, int(wanted)))
    port = listener.getsockname()[1]
    config = Config.from_mapping(bind=f"fd://{listener.detach()}", loglevel="warning")
    app, stop = shop(name, host, port, agent, Trust(*tls) if tls else None), asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(serve(app, config, shutdown_trigger=stop.wait))
        yield f"http://{host}:{port}"
        stop.set()


async def run_one(*arguments: str) -> None:
    """Serve one instance until SIGTERM or SIGINT."""
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with running(*arguments):
        await stop.wait()


async def poll(url: str, wanted: str) -> str:
    """Request a page until it contains a text."""
    async with httpx.AsyncClient(timeout=30, trust_env=False) as http:
        while True:
            text = (await http.get(url)).text
            await asyncio.sleep(0.2)
            if wanted in text:
                return text.strip()


async def demonstrate() -> None:
    """Start two instances, and stop the one that leads."""
    async with (
        aio.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent,
        AsyncExitStack() as last,
    ):
        async with running("ann", "127.0.0.1:0", agent.address) as ann:
            await poll(f"{ann}/leader", "ann")
            bob = await last.enter_async_context(running("bob", "127.0.0.1:0", agent.address))
            print("ann calls the others:", await poll(f"{ann}/others", "bob"))
            print("ann stops")
        await poll(f"{bob}/leader", "bob")


if __name__ == "__main__":
    asyncio.run(run_one(*sys.argv[1:]) if sys.argv[1:] else demonstrate())
