"""Fixtures: the registry's state machine alone, and agents on loopback sockets and real files."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme
from attrs import define, field

import rumor
from benchmarks.raft.cluster import free_ports
from catalog import Agent, AgentConfig, Feature, open_catalog
from catalog.store.command import Applied
from tests.catalog import stores
from tests.catalog.stores import Registry

PATIENCE = 40.0
"""A generous timeout in seconds, for busy machines."""


@define
class Agents:
    """Agents by name."""

    nursery: trio.Nursery
    directory: Path
    features: Sequence[Feature] = ()
    """The features that the agents have besides the standard ones."""
    scopes: dict[str, trio.CancelScope] = field(factory=dict)
    ended: dict[str, trio.Event] = field(factory=dict)

    def open(
        self, name: str, features: Sequence[Feature] = (), **settings: Any
    ) -> AbstractAsyncContextManager[Agent]:
        """Open an agent in the test itself, with further features for this one alone."""
        settings = {"bind": "127.0.0.1:0", "gossip": rumor.Config.local(), **settings}
        return open_catalog(AgentConfig(name, **settings), *self.features, *features)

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
        with trio.fail_after(PATIENCE):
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
def added_features() -> Sequence[Feature]:
    """The features of agents and stores besides the standard ones. An application replaces it."""
    return ()


@pytest.fixture
async def agents(nursery: trio.Nursery, tmp_path: Path, added_features) -> Agents:
    """A factory for agents, which are stopped at the end of the test."""
    return Agents(nursery, tmp_path, added_features)


@pytest.fixture
def eventually() -> Callable[[Callable[[], Awaitable[bool]]], Awaitable[None]]:
    """Wait until something holds."""

    async def eventually(holds: Callable[[], Awaitable[bool]]) -> None:
        with trio.fail_after(PATIENCE):
            while not await holds():  # noqa: ASYNC110 - conditions have no event
                await trio.sleep(0.02)

    return eventually


@pytest.fixture
def unused_address() -> str:
    """An address whose port is closed. It is not bound, because macOS would then not refuse."""
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture
def registry(added_features) -> Registry:
    """An empty registry."""
    return Registry((*stores.FEATURES, *added_features))


@pytest.fixture
def write() -> Callable[..., list[Applied]]:
    """A function that applies commands to a store."""
    return stores.write


@pytest.fixture
def issue(tmp_path: Path) -> Callable[..., dict[str, Any]]:
    """Give out certificates, as the settings of an agent."""
    authorities = {"ours": trustme.CA(), "theirs": trustme.CA()}

    def issue(*names: str, authority: str = "ours") -> dict[str, Any]:
        directory = tmp_path / f"{authority}-{'-'.join(names)}"
        directory.mkdir(exist_ok=True)
        issued = authorities[authority].issue_cert(*names)
        files = {name: directory / f"{name}.pem" for name in ("tls_ca", "tls_cert", "tls_key")}
        authorities[authority].cert_pem.write_to_path(files["tls_ca"])
        issued.private_key_pem.write_to_path(files["tls_key"])
        files["tls_cert"].write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
        return {**files, "encrypt": base64.b64encode(bytes(range(32))).decode()}

    return issue
