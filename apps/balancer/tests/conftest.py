"""A blocking function `send(method, url, ...)` for each adapter, and an agent."""

import asyncio
import os
import ssl
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import Any

import aiohttp
import httpx
import httpx2
import pytest
import requests

from catalog import AgentConfig, blocking
from catalog_balancer.aiohttp import Middleware
from catalog_balancer.requests import Adapter
from tests.catalog.conftest import agents, issue, registry_type, unused_address

__all__ = ["agents", "issue", "registry_type", "unused_address"]

ERRORS = (
    httpx.TransportError,
    httpx2.TransportError,
    requests.RequestException,
    aiohttp.ClientError,
)
TEST_TIMEOUT = 60.0
MORE_SERVERS = (
    "granian==3.0.0",
    "uvloop==0.24.0",
    "fastapi-cli==0.0.35",
    "rich-toolkit==0.20.6",
    "shellingham==1.5.4",
    "typer==0.36.0",
)
"""These stay out of the tests' environment, where uvloop would replace asyncio in every server."""


def wait_until(holds):
    deadline = time.monotonic() + TEST_TIMEOUT
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def context(ca):
    return ssl.create_default_context(cafile=ca) if ca else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


@contextmanager
def event_loop():
    """Yield a function that runs a coroutine in an asyncio thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop).result()
    finally:
        asyncio.run_coroutine_threadsafe(loop.shutdown_asyncgens(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@contextmanager
def by_httpx(balancers, timeout, ca=None, proxy=None, library=httpx):
    module = import_module(f"catalog_balancer.{library.__name__}")
    transport = module.Transport(balancers, verify=context(ca), proxy=proxy)
    with library.Client(transport=transport, timeout=timeout, follow_redirects=True) as client:

        def send(method, url, body=None, headers=None):
            response = client.request(method, url, content=body, headers=headers)
            return response.status_code, response.text

        yield send


@contextmanager
def by_async_httpx(balancers, timeout, ca=None, proxy=None, library=httpx):
    module = import_module(f"catalog_balancer.{library.__name__}")
    transport = module.AsyncTransport(balancers, verify=context(ca), proxy=proxy)
    client = library.AsyncClient(transport=transport, timeout=timeout, follow_redirects=True)

    async def send(method, url, body=None, headers=None):
        response = await client.request(method, url, content=body, headers=headers)
        return response.status_code, response.text

    with event_loop() as run:
        try:
            yield lambda *arguments, **named: run(send(*arguments, **named))
        finally:
            run(client.aclose())


def by_httpx2(balancers, timeout, ca=None, proxy=None):
    return by_httpx(balancers, timeout, ca, proxy, library=httpx2)


def by_async_httpx2(balancers, timeout, ca=None, proxy=None):
    return by_async_httpx(balancers, timeout, ca, proxy, library=httpx2)


def by_streaming_requests(*arguments, **named):
    return by_requests(*arguments, **named, stream=True)


@contextmanager
def by_requests(balancers, timeout, ca=None, proxy=None, *, stream=False):
    with requests.Session() as session:
        session.stream, session.proxies = stream, {"all": proxy} if proxy else {}
        for scheme in ("http://", "https://"):
            session.mount(scheme, Adapter(balancers))

        def send(method, url, body=None, headers=None):
            response = session.request(
                method, url, data=body, headers=headers, timeout=timeout, verify=ca or True
            )
            return response.status_code, response.text

        yield send


@contextmanager
def by_aiohttp(balancers, timeout, ca=None, proxy=None):
    tls = context(ca)

    async def open_session():
        limits = aiohttp.ClientTimeout(sock_connect=timeout, sock_read=timeout)
        return aiohttp.ClientSession(
            middlewares=[Middleware(balancers)], timeout=limits, proxy=proxy, trust_env=True
        )

    async def send(method, url, body=None, headers=None):
        async with session.request(method, url, data=body, headers=headers, ssl=tls) as response:
            return response.status, await response.text()

    with event_loop() as run:
        session = run(open_session())
        try:
            yield lambda *arguments, **named: run(send(*arguments, **named))
        finally:
            run(session.close())


ADAPTERS: list[Any] = [
    by_httpx,
    by_async_httpx,
    by_httpx2,
    by_async_httpx2,
    by_requests,
    by_aiohttp,
]


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch):
    """The machine's own proxies take no part."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture(params=ADAPTERS, ids=lambda adapter: adapter.__name__)
def adapter(request):
    return partial(request.param, timeout=TEST_TIMEOUT)


@pytest.fixture(scope="session")
def more_servers(tmp_path_factory):
    """Install `MORE_SERVERS`, and return their directory for `PYTHONPATH`."""
    directory = str(tmp_path_factory.mktemp("servers"))
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile"]
    subprocess.run([*pip, "--target", directory, *MORE_SERVERS], check=True)
    return directory


@pytest.fixture
def agent():
    """One server in memory."""
    with blocking.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent:
        agent.wait_leader()
        yield agent
