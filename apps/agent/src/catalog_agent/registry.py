"""The agent's registry: the library's standard parts plus the agent's own."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager

from attrs import Factory, define

import rumor
from catalog import Agent, AgentConfig, Registry, open_catalog
from catalog.lowlevel import RunningNode
from catalog_agent.features.events import UserEvents
from catalog_agent.features.history import History, Overviews
from catalog_agent.features.history.leader import record_leaders
from catalog_agent.features.history.problems import ProblemReports
from catalog_agent.features.queries import Queries, QueryExecution
from catalog_agent.features.restores import Restores, follow_restores


@define
class AgentRegistry(Registry):
    """The replicated class of `catalog agent`. Derive from it to add tables of your own."""

    # Our commands change only with the library version, so the next release may replay the log of
    # a killed agent. Subclasses do not inherit this promise.
    _follows_library_version = True

    queries: Queries = Factory(Queries)
    history: History = Factory(History)
    restores: Restores = Factory(Restores)


@asynccontextmanager
async def open_agent(
    config: AgentConfig,
    registry: AgentRegistry | None = None,
    *,
    on_leader: Iterable[Callable[[Agent], object]] = (),
    discover: rumor.Discovery | None = None,
    reload: Callable[[], Awaitable[tuple[str, ...]]] | None = None,
) -> AsyncIterator[Agent]:
    """Run `catalog.open_catalog` with an `AgentRegistry`, and add the other features."""
    registry = AgentRegistry() if registry is None else registry
    async with open_catalog(
        config, registry, on_leader=on_leader, discover=discover, reload=reload
    ) as agent:
        await add_features(agent)
        yield agent


async def add_features(agent: Agent) -> None:
    """Add events, the overview and the execution of queries to an agent, and start their tasks."""
    node = agent.node
    config = agent.node.config
    registrar = node.registrar
    lookups = node.lookups
    assert registrar is not None and lookups is not None, "the registry has services"  # noqa: PT018
    events = UserEvents(node.gossip, lambda: registrar.local.services, node.random)
    node.offers.add(events, Overviews(node, lookups.view), QueryExecution(node))
    await node.nursery.start(events.run)
    if not config.serverless:
        reports = ProblemReports(
            node.gossip, node.own_servers, config.data_dir, node.wall_clock(), node.certificates
        )
        node.on_failure.append(reports.report_failure)
        node.nursery.start_soon(reports.run)
    if config.server:
        node.nursery.start_soon(_start_server_tasks, node)


async def _start_server_tasks(node: RunningNode) -> None:
    server = await node.wait_server()
    server.nursery.start_soon(record_leaders, server, node.wall_clock)
    server.nursery.start_soon(follow_restores, node, server)
