"""The real Traefik routes to instances that have no agent."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import urlsplit

import httpx
import pytest

from catalog import Service
from catalog.blocking import connect
from quorumkit import free_ports

TRAEFIK = shutil.which("traefik")
TIMEOUT_SECONDS = 60

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(TRAEFIK is None, reason="it needs `traefik`, which conda-forge has"),
]


@contextmanager
def running(*command: str) -> Iterator[None]:
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


def traefik(consul: str, api: str) -> list[str]:
    """Return a command with which Traefik learns of changes only by its watch."""
    return [
        str(TRAEFIK),
        "--global.checkNewVersion=false",
        "--api.insecure=true",
        f"--entryPoints.traefik.address={api}",
        f"--entryPoints.web.address=127.0.0.1:{free_ports(1)[0]}",
        f"--providers.consulCatalog.endpoint.address={consul}",
        "--providers.consulCatalog.watch=true",
        "--providers.consulCatalog.refreshInterval=1h",
        "--providers.providersThrottleDuration=100ms",
    ]


def wait_for_routes(api: str, *expected: str) -> None:
    """Wait until Traefik has exactly these hosts for `web`."""
    deadline, hosts = time.monotonic() + TIMEOUT_SECONDS, None
    while hosts != list(expected):
        assert time.monotonic() < deadline, f"Traefik routes to {hosts}"
        time.sleep(0.2)
        with suppress(httpx.TransportError, KeyError, ValueError):  # it is starting
            answer = httpx.get(f"http://{api}/api/http/services/web@consulcatalog", trust_env=False)
            servers = answer.json()["loadBalancer"]["servers"]
            hosts = sorted(urlsplit(server["url"]).hostname for server in servers)


def test_traefik_follows_providers_and_their_maintenance():
    """The providers have the default ID and no checks, so only their nodes tell them apart."""
    bind, consul, api = (f"127.0.0.1:{port}" for port in free_ports(3))
    agent = [sys.executable, "-m", "catalog_agent", "agent", "--dev", "--bind", bind]
    hosts = first, second, third = "127.0.0.2", "127.0.0.3", "127.0.0.4"
    with ExitStack() as stack:
        stack.enter_context(running(*agent, "--http", consul))
        client = stack.enter_context(connect([bind, bind], wait=True, timeout=TIMEOUT_SECONDS))
        blocks = {host: stack.enter_context(ExitStack()) for host in hosts}

        def provide(host: str) -> None:
            blocks[host].enter_context(client.registered(Service("web", address=host, port=80)))

        provide(first)
        stack.enter_context(running(*traefik(consul, api)))
        wait_for_routes(api, first)
        provide(second)
        provide(third)
        wait_for_routes(api, *hosts)

        for host in hosts:
            client.maintain(f"at-{host}-80/web")
            wait_for_routes(api, *(other for other in hosts if other != host))
            client.maintain(f"at-{host}-80/web", enable=False)
            wait_for_routes(api, *hosts)

        blocks[first].close()
        wait_for_routes(api, second, third)
