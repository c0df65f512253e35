"""Send every kind of request with extreme valid values, restart all servers, and compare them.

    python -m tests.simulation registry --fuzz 100000

The servers are real: three agents with sockets and disks in this process, each with its own data
directory. After the requests all of them stop and start again from their disks. Each must then
accept a write, and all must have the same state.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

import trio
from attrs import evolve, frozen

import catalog
from catalog import AgentConfig, CatalogError
from catalog.cluster.operator import RemovePeer
from catalog.members import ForceLeave, JoinGossip, Leave
from catalog.config.access import AccessConfig
from catalog.features.acl.requests import SetAgentToken
from catalog.features.local.requests import Hold
from catalog.rpc.request import Request
from catalog.store.snapshot_requests import ReadSnapshot, RestoreChunk
from catalog.store.write import Write
from tests.catalog.standard import REQUESTS
from tests.catalog.stores import COMMANDS
from tests.simulation.registry.extremes import Extremes

__all__ = ["FuzzReport", "fuzz"]

SERVERS: Final = ("a", "b", "web")
"""Names that `Extremes` uses as well, so that requests concern existing nodes."""
SPARED: Final = (Leave, ForceLeave, JoinGossip, RemovePeer, SetAgentToken, Hold)
"""Requests that are meant to take servers or their permissions away, and one that never ends."""
WAIT_SECONDS: Final = 0.01
"""The timeout of blocking queries, in seconds."""
TOKEN: Final = "management"
"""Access control is enabled, so that its commands reach the log too."""
CALLERS: Final = 16
START_SECONDS_MAX: Final = 60.0


@frozen
class FuzzReport:
    """The result of one run."""

    requests: int
    outcomes: Mapping[str, int]
    """Answers and errors, counted by type."""
    faults: Sequence[str]
    """Requests that revealed an internal error of an agent or a replica."""
    equal: bool
    """True if all servers had the same state after the restart."""


class Faults(logging.Handler):
    """Collects the errors that agents log."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the text of an error."""
        error = record.exc_info[1] if record.exc_info else None
        self.texts.append(f"{record.getMessage()} {error!r}"[:500])


async def fuzz(directory: Path, *, requests: int, seed: int = 0) -> FuzzReport:
    """Send this number of requests to three new servers, and restart them."""
    outcomes: Counter[str] = Counter()
    faults, logger = Faults(), logging.getLogger("catalog")
    logger.addHandler(faults)
    random = Random(seed)
    try:
        async with _cluster(directory) as agents, trio.open_nursery() as nursery:
            for number in range(CALLERS):
                extremes = Extremes(Random(random.random()))
                numbers = range(number, requests, CALLERS)
                agent = agents[number % len(agents)]
                nursery.start_soon(_send, agent.address, extremes, numbers, outcomes)
        async with _cluster(directory) as agents:
            await agents[0].with_token(TOKEN).put("after the restart", b"")
            snapshots = await _states(agents)
    finally:
        logger.removeHandler(faults)
    return FuzzReport(outcomes.total(), dict(outcomes), faults.texts, equal=len(snapshots) == 1)


async def _states(agents: Sequence[Any]) -> set[bytes]:
    """Return the servers' states at one index; the agents keep writing their checks."""
    registries = [agent.node.server.db for agent in agents]
    with trio.fail_after(START_SECONDS_MAX):
        while len({one.applied for one in registries}) > 1:  # noqa: ASYNC110
            await trio.sleep(0.01)
    return {b"".join(one.snapshot()) for one in registries}


async def _send(address: str, extremes: Extremes, numbers: range, outcomes: Counter[str]) -> None:
    kinds = [kind for kind in REQUESTS if kind not in SPARED]
    kinds += [Write] * (len(COMMANDS) + 2)  # each type of command is a type of request
    async with catalog.connect(address) as client:
        for number in numbers:
            request = _quick(extremes.draw(kinds[number % len(kinds)]))
            try:
                await client.ask(request)
            except (CatalogError, ValueError) as error:
                outcomes[type(error).__name__] += 1
            else:
                outcomes["answered"] += 1


def _quick(request: Request[Any]) -> Request[Any]:
    """Return a request for this data centre that does not wait long."""
    changes: dict[str, Any] = {"datacenter": "", "acl_token": TOKEN}
    if hasattr(request, "wait"):
        changes["wait"] = WAIT_SECONDS
    if isinstance(request, ReadSnapshot):
        changes["token"] = f"a/{request.token.replace('/', '')}"  # an unknown server is waited for
    if isinstance(request, RestoreChunk):
        changes["sha256"] = b""  # a restored snapshot would undo what the others did
    return evolve(request, **changes)


@asynccontextmanager
async def _cluster(directory: Path) -> AsyncIterator[list[catalog.Agent]]:
    """Run the servers with their data directories."""
    async with AsyncExitStack() as stack:
        agents: list[catalog.Agent] = []
        for name in SERVERS:
            config = AgentConfig(
                name,
                server=True,
                bootstrap_expect=len(SERVERS),
                bind="127.0.0.1:0",
                join=[agents[0].address] if agents else [],
                acl=AccessConfig(enabled=True, initial_management=TOKEN),
                data_dir=directory / name,
            )
            agents.append(await stack.enter_async_context(catalog.open_catalog(config)))
        with trio.fail_after(START_SECONDS_MAX):
            for agent in agents:
                await agent.wait_leader()
        yield agents
