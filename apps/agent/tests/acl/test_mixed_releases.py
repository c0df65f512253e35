"""Tokens are replicated between a data centre of the previous release and one of this release."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from quorumkit import free_ports
from tests.compatibility.releases import NEW, Library, unpack_release
from tests.compatibility.test_rolling_upgrade import TEST_TIMEOUT

pytestmark = pytest.mark.long

ROOT = "aaaaaaaa-1111-1111-1111-111111111111"


@contextmanager
def run_server(library: Library, folder: Path, name: str, **more: object) -> Iterator[httpx.Client]:
    """Run the only server of a data centre, and yield a client with the management token."""
    bind, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {
        "name": name,
        "datacenter": name,
        "server": True,
        "bootstrap_expect": 1,
        "bind": bind,
        "http": http,
        "data_dir": str(folder / name),
        "acl.enabled": True,
        "acl.default_policy": "deny",
        "acl.primary_datacenter": "dc1",
        "acl.initial_management": ROOT,
        **more,
    }
    file = folder / f"{name}.toml"
    file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    command = [sys.executable, "-m", "catalog_agent", "agent", "--config", str(file)]
    with ExitStack() as stack:
        child = stack.enter_context(subprocess.Popen(command, env=library.environment, cwd=folder))
        stack.callback(child.kill)
        headers = {"x-consul-token": ROOT}
        client = httpx.Client(base_url=f"http://{http}/v1/", headers=headers, trust_env=False)
        stack.enter_context(client)
        wait_until(lambda: client.get("kv/color").status_code == 404)
        yield client


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TEST_TIMEOUT
    while time.monotonic() < deadline:
        with suppress(httpx.TransportError):
            if holds():
                return
        time.sleep(0.1)
    pytest.fail("the condition did not come true")


@pytest.mark.parametrize("upgraded", ["primary", "secondary"])
def test_either_data_centre_can_be_upgraded_first(tmp_path, upgraded):
    old = unpack_release(tmp_path / "old")
    first, second = (NEW, old) if upgraded == "primary" else (old, NEW)
    home, away = (f"127.0.0.1:{port}" for port in free_ports(2))
    with (
        run_server(first, tmp_path, "dc1", bind_wan=home) as primary,
        run_server(second, tmp_path, "dc2", bind_wan=away, retry_join_wan=[home]) as secondary,
    ):

        def wait_for_status(status: int, secret: str) -> None:
            headers = {"x-consul-token": secret}
            wait_until(
                lambda: secondary.get("catalog/nodes", headers=headers).status_code == status
            )

        for _ in range(2):
            token = primary.put("acl/token", json={}).json()
            wait_for_status(200, token["SecretID"])
            primary.delete(f"acl/token/{token['AccessorID']}").raise_for_status()
            wait_for_status(403, token["SecretID"])
