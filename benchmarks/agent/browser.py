"""Runs agent processes and a real Chromium, to benchmark and test the web UI."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import httpx
from playwright.sync_api import Browser, sync_playwright

from quorumkit import free_ports

CHROMIUM: Final = shutil.which("chromium") or shutil.which("chromium-browser")
NO_CHROMIUM: Final = "the web page is tested in Chromium, which is not on the PATH"
TIMEOUT_SECONDS: Final = 60.0


class PageAgent:
    """A `catalog agent` process that serves the web UI; `settings` are lines of its file."""

    def __init__(self, directory: Path, name: str, settings: str) -> None:
        port, http = free_ports(2)
        self.name, self.address = name, f"127.0.0.1:{port}"
        self.page = f"http://127.0.0.1:{http}/ui/"
        self.api = httpx.Client(base_url=f"http://127.0.0.1:{http}/v1/", timeout=TIMEOUT_SECONDS)
        self._file = directory / f"{name}.toml"
        self._file.write_text(
            f'name = "{name}"\nbind = "{self.address}"\nhttp = "127.0.0.1:{http}"\nui = true\n'
            f'data_dir = "{directory / name}"\nlog_level = "error"\n{settings}'
        )
        self.start()

    def start(self) -> None:
        """Start the process, also after `kill`."""
        line = [sys.executable, "-m", "catalog_agent", "agent", "--config", str(self._file)]
        self.process = subprocess.Popen(line)

    def kill(self) -> None:
        """End the process with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def wait_leader(self) -> str:
        """Return the leader's name as soon as this agent knows it."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and self.process.poll() is None:
            with suppress(httpx.HTTPError):
                if leader := self.api.get("overview").raise_for_status().json()["leader"]:
                    return str(leader)
            time.sleep(0.1)
        raise TimeoutError(f"{self.name} has ended, or knows no leader")

    def put(self, path: str, **options: Any) -> httpx.Response:
        """Send a request that must succeed."""
        return self.api.put(path, **options).raise_for_status()


@contextmanager
def open_servers(directory: Path, count: int, settings: str = "") -> Iterator[list[PageAgent]]:
    """Run servers that have a leader."""
    servers: list[PageAgent] = []
    try:
        for number in range(1, count + 1):
            join = [server.address for server in servers]
            own = f"server = true\nbootstrap_expect = {count}\njoin = {join}\n"
            servers.append(PageAgent(directory, f"s{number}", own + settings))
        for server in servers:
            server.wait_leader()
        yield servers
    finally:
        for server in servers:
            server.kill()
            server.api.close()


@contextmanager
def open_browser() -> Iterator[Browser]:
    """Run the installed Chromium without a window."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu"])
        try:
            yield browser
        finally:
            browser.close()
