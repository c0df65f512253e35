"""Fixtures: the registry's state machine alone, and agents on loopback sockets and real files."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio
import trustme
from attrs import define, field

import catalog
import quorum
import rumor
from catalog import AgentConfig, BaseRegistry, Registry
from quorumkit import free_ports
from tests.catalog.stores import Store

if TYPE_CHECKING:
    from catalog import Agent

TEST_TIMEOUT = 40.0
"""A generous timeout in seconds, for busy machines."""


@define
class Agents:
    """Agents by name."""

    nursery: trio.Nursery
    directory: Path
    registry_type: type[BaseRegistry] = Registry
    opener: Callable[..., AbstractAsyncContextManager[Agent]] | None = None
    """Replaces `open_catalog`."""
    scopes: dict[str, trio.CancelScope] = field(factory=dict)
    ended: dict[str, trio.Event] = field(factory=dict)

    def open(
        self, name: str, registry: BaseRegistry | None = None, on_leader=(), **settings: Any
    ) -> AbstractAsyncContextManager[Agent]:
        """Open an agent in the test itself, perhaps with a registry of its own."""
        settings = {"bind": "127.0.0.1:0", "gossip": rumor.Config.local(), **settings}
        config, registry = AgentConfig(name, **settings), registry or self.registry_type()
        return (self.opener or catalog.open_catalog)(config, registry, on_leader=on_leader)

    async def start(self, name: str, **settings: Any) -> Agent:
        """Start an agent on a free port, with fast gossip."""
        agent: Agent = await self.nursery.start(self._run, name, settings)
        return agent

    async def start_server(self, name: str, **settings: Any) -> Agent:
        """Start a server with a directory of its own."""
        return await self.start(name, server=True, data_dir=self.directory / name, **settings)

    async def start_three(self, **settings: Any) -> dict[str, Agent]:
        """Start three servers that bootstrap a cluster, and wait for their leader."""
        servers: dict[str, Agent] = {}
        for name in ("s1", "s2", "s3"):
            join = [servers["s1"].address] if servers else []
            servers[name] = await self.start_server(name, bootstrap_expect=3, join=join, **settings)
        with trio.fail_after(TEST_TIMEOUT):
            for server in servers.values():
                await server.wait_leader()
        return servers

    async def crash(self, name: str) -> None:
        """Stop an agent without leaving the cluster."""
        self.scopes.pop(name).cancel()
        await self.ended[name].wait()

    async def _run(
        self, name: str, settings: dict[str, Any], *, task_status: trio.TaskStatus[Agent]
    ) -> None:
        ended = self.ended[name] = trio.Event()
        try:
            with trio.CancelScope() as scope:
                self.scopes[name] = scope
                async with self.open(name, **settings) as agent:
                    task_status.started(agent)
                    await trio.sleep_forever()
        finally:
            ended.set()


@pytest.fixture
def registry_type() -> type[BaseRegistry]:
    """The replicated class of agents and stores. An application replaces it."""
    return Registry


@pytest.fixture
async def agents(nursery: trio.Nursery, tmp_path: Path, registry_type) -> Agents:
    """A factory for agents, which are stopped at the end of the test."""
    return Agents(nursery, tmp_path, registry_type)


@pytest.fixture
def eventually() -> Callable[[Callable[[], Awaitable[bool]]], Awaitable[None]]:
    """Wait until something holds."""

    async def eventually(holds: Callable[[], Awaitable[bool]]) -> None:
        with trio.fail_after(TEST_TIMEOUT):
            while not await holds():  # noqa: ASYNC110 - conditions have no event
                await trio.sleep(0.02)

    return eventually


@pytest.fixture
def unused_address() -> str:
    """An address whose port is closed. It is not bound, because macOS would then not refuse."""
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture
def store(registry_type) -> Store:
    """An empty registry without a server."""
    return Store(registry_type())


@pytest.fixture
def issue(tmp_path: Path) -> Callable[..., dict[str, Any]]:
    """Give out certificates, as the settings of an agent."""
    authorities = {"ours": trustme.CA(), "theirs": trustme.CA()}

    def issue(*names: str, authority: str = "ours") -> dict[str, Any]:
        directory = tmp_path / f"{authority}-{'-'.join(names)}"
        directory.mkdir(exist_ok=True)
        issued = authorities[authority].issue_cert(*names)
        files: dict[str, Any] = {name: directory / f"{name}.pem" for name in ("ca", "cert", "key")}
        authorities[authority].cert_pem.write_to_path(files["ca"])
        issued.private_key_pem.write_to_path(files["key"])
        files["cert"].write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
        return {"tls": quorum.Tls(**files), "encrypt": base64.b64encode(bytes(range(32))).decode()}

    return issue
