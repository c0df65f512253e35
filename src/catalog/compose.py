"""The composition of an agent: gossip, a Raft server if it is one, and the registry on both.

`compose` connects the parts, given a network and a disk; the clock is trio's. `catalog.open` passes
sockets and files. The simulation in `tests/simulation/registry` passes models of them, with a clock
of its own, and so runs the same composition.

    requests of users and other agents
        → dispatcher    the cache, another data centre, this agent, or the servers
        → handlers      the methods that are marked with `answers` in the parts below

    every agent         gossip, members, registrations, health checks, user events, coordinate,
                        services with gossip replication
    servers             Raft with the registry as its state machine, autopilot, reconciliation of
                        gossip and catalog, expiry of sessions, coordinates, snapshots
    servers in the WAN  a second gossip pool, and routes to other data centres
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from random import Random
from typing import Any, Final
from uuid import UUID

import trio

import quorum
import rumor
from catalog.agent import Agent, Parts
from catalog.cluster.autopilot_task import Autopilot
from catalog.cluster.data_directory import DataDirectory
from catalog.cluster.keyring import load_keyring
from catalog.cluster.members import KnownAgents
from catalog.cluster.membership import Membership, open_membership
from catalog.cluster.settings import AutopilotSettings
from catalog.config.agent import DEFAULT_CLUSTER, AgentConfig
from catalog.config.tls import Trust
from catalog.errors import AgentFailed, StartError
from catalog.features.acl.audit import Audit, open_audit
from catalog.features.acl.control import AccessControl
from catalog.features.acl.server import AccessServer
from catalog.features.coordinates.batches import CoordinateBatches
from catalog.features.coordinates.updates import CoordinateUpdates
from catalog.features.events.user_events import UserEvents
from catalog.features.gossip_services.overview import MergedOverview
from catalog.features.gossip_services.publisher import Publisher
from catalog.features.gossip_services.reads import READS, MergedReads
from catalog.features.gossip_services.view import GossipView
from catalog.features.history.overview import OverviewServer
from catalog.features.history.problems import ProblemReports
from catalog.features.history.requests import Overview
from catalog.features.history.server import HistoryServer
from catalog.features.local.anti_entropy import AntiEntropy
from catalog.features.local.cached import LookupCache
from catalog.features.local.checks import CheckRunner
from catalog.features.local.persistence import open_record
from catalog.features.local.registrations import NODE
from catalog.features.services.protection import Guard
from catalog.features.services.reconcile import node_of
from catalog.features.services.reconciler import Reconciler
from catalog.features.sessions.expiry import Expiry
from catalog.rpc.dispatch import Dispatcher
from catalog.rpc.forward import Forwarder, LeaderHint, NoRoute, Route, ServerRoute, shuffled
from catalog.rpc.network import Network
from catalog.rpc.request import Handler, handlers_of
from catalog.store.replica import Replica
from catalog.store.restore import RestorableRegistry
from catalog.store.snapshot_downloads import Snapshots
from catalog.wan.names import wan_name
from catalog.wan.pool import Pool
from catalog.wan.route import DirectWanRoute, IndirectWanRoute
from catalog.watch.server import Subscriptions
from quorumkit.nursery import background_tasks

WAN_MEMBERS: Final = "members-wan"
"""The file in `data_dir` with the members of the WAN pool, which are joined after a restart."""


@asynccontextmanager
async def compose(
    config: AgentConfig,
    network: Network,
    home: DataDirectory,
    *,
    wan: Network | None = None,
    trust: Trust | None = None,
    discover: rumor.Discovery | None = None,
    random: Random | None = None,
    machine: Callable[[], RestorableRegistry] = RestorableRegistry,
    wall_clock: Callable[[], float] = trio.current_time,
) -> AsyncIterator[Agent]:
    """Run an agent until the block ends.

    Args:
        config: its settings.
        network: its transports in the gossip pool of its data centre.
        home: its disk.
        wan: its transports in the WAN gossip pool; `None`: it is not in it.
        trust: the certificates that `Agent.renew_certificates` reads again.
        discover: returns more addresses to join.
        random: the source of all random decisions.
        machine: makes the replicated state machine.
        wall_clock: returns the time of day for the history, in seconds since 1970.

    Raises:
        StartError: the agent cannot run with these settings, or no address in `join` answers.
        AgentFailed: the server had to stop; the block was cancelled.

    """
    random = random or Random()
    async with AsyncExitStack() as stack:
        pool = None
        if wan is not None:
            gossip_wan = await stack.enter_async_context(_open_wan_gossip(config, wan, random))
            pool = Pool(gossip_wan, config.datacenter)
        membership = await stack.enter_async_context(
            open_membership(config, network, home, features={}, random=random)
        )
        gossip = membership.gossip
        nursery = await stack.enter_async_context(background_tasks())
        parts = _connect(
            config,
            network,
            membership,
            wan=wan,
            pool=pool,
            nursery=nursery,
            random=random,
            wall_clock=wall_clock,
            audit=stack.enter_context(open_audit(config.acl)),
        )
        agent = Agent(parts, trust)
        events = UserEvents(
            gossip,
            lambda: parts.registrations.local.services,
            lambda: UUID(int=random.getrandbits(128), version=4),
        )
        _install_handlers(parts, membership, agent, events)

        await membership.join(discover)
        _start_gossip_services(parts)
        nursery.start_soon(events.run)
        _serve(parts, wan)
        if config.server:
            ready = trio.Event()
            nursery.start_soon(_run_server, parts, machine, ready)
            await ready.wait()
        _start_node_tasks(parts)
        yield agent


def _open_wan_gossip(
    config: AgentConfig, wan: Network, random: Random
) -> AbstractAsyncContextManager[rumor.Agent]:
    return wan.open_gossip(
        wan_name(config.name, config.datacenter),
        config=config.gossip_wan,
        cluster=config.pool_wan,
        cluster_is_unique=config.cluster != DEFAULT_CLUSTER,
        keyring=load_keyring(config, wan=True),
        snapshot=None if config.data_dir is None else config.data_dir / WAN_MEMBERS,
        rejoin_after_leave=True,
        random=Random(random.getrandbits(64)),
    )


def _connect(
    config: AgentConfig,
    network: Network,
    membership: Membership,
    *,
    wan: Network | None,
    pool: Pool | None,
    nursery: trio.Nursery,
    random: Random,
    wall_clock: Callable[[], float],
    audit: Audit,
) -> Parts:
    """Make the parts that all agents have."""
    gossip, agents = membership.gossip, membership.agents
    servers, elsewhere = _routes(config, network, agents, wan=wan, pool=pool, random=random)
    dispatcher = Dispatcher(config.datacenter, servers=servers, wan=elsewhere)
    dispatcher.audited = audit.enabled
    access = AccessControl(config, dispatcher.ask, audit)
    registrations = AntiEntropy(
        node_of(agents.me),
        access.ask_as_agent,
        interval=config.sync_interval,
        random=random,
        record=open_record(config),
        agents=lambda: sum(one.alive for one in agents.known.values()),
    )
    if config.maintenance is not None:
        registrations.local.maintain(NODE, config.maintenance)
    return Parts(
        config=config,
        membership=membership,
        gossip=gossip,
        agents=agents,
        registrations=registrations,
        dispatcher=dispatcher,
        access=access,
        servers=servers,
        wan=elsewhere,
        network=network,
        pool=pool,
        nursery=nursery,
        random=random,
        wall_clock=wall_clock,
        problems=ProblemReports(gossip, access.ask_as_agent, config.data_dir, wall_clock()),
    )


def _routes(
    config: AgentConfig,
    network: Network,
    agents: KnownAgents,
    *,
    wan: Network | None,
    pool: Pool | None,
    random: Random,
) -> tuple[Route, Route]:
    """Return the routes to the servers of this data centre, and to other data centres."""
    if config.serverless:
        return NoRoute(config.datacenter), NoRoute(config.datacenter)
    to_others: dict[str, Any] = {"hold": config.hold, "random": random}
    servers: Route
    if config.server:
        servers = ServerRoute(
            network.connections,
            lambda: agents.servers,
            bootstrapped=lambda: agents.bootstrapped,
            **to_others,
        )
    else:
        servers = Forwarder(
            network.connections,
            lambda: shuffled(agents.servers.values(), random),
            hint=LeaderHint(network.connections),
            **to_others,
        )
    if wan is not None and pool is not None:
        return servers, DirectWanRoute(pool, wan.connections, **to_others)
    return servers, IndirectWanRoute(
        network.connections, lambda: agents.known, datacenter=config.datacenter, **to_others
    )


def _install_handlers(parts: Parts, *others: object) -> None:
    """Let the agent answer the requests that it can answer by itself."""
    registrations, dispatcher = parts.registrations, parts.dispatcher
    handlers = handlers_of(*others, registrations, parts.pool)
    dispatcher.handlers = parts.access.protect_agent_handlers(handlers, registrations.local)
    dispatcher.cache = LookupCache(
        dispatcher.ask, parts.nursery, parts.random, authorized=parts.config.acl.enabled
    )


def _start_gossip_services(parts: Parts) -> None:
    """Publish the services with gossip replication, and add those of all agents to reads."""
    local, serverless = parts.registrations.local, parts.config.serverless
    view = GossipView(parts.config, parts.gossip, parts.agents)
    view.refresh_all()
    publisher = Publisher(local, parts.gossip, view, serverless=serverless)

    def protect(handler: Handler) -> Handler:
        protected = parts.access.protect_reads(handler, local)
        return lambda request: protected(parts.dispatcher.with_caller(request))

    reads = MergedReads(view, parts.dispatcher.route, protect, parts.nursery, serverless=serverless)
    parts.registrations.publisher = publisher
    servers = None if serverless else parts.dispatcher.route
    merged = MergedOverview(view, parts.agents, servers, parts.access.reader, parts.wall_clock)
    parts.dispatcher.overlays = {**dict.fromkeys(READS, reads.read), Overview: merged.overview}
    parts.nursery.start_soon(view.run)
    parts.nursery.start_soon(publisher.run)


def _serve(parts: Parts, wan: Network | None) -> None:
    """Answer the requests of others."""
    parts.nursery.start_soon(parts.network.serve, parts.dispatcher.answer)
    if wan is not None and parts.pool is not None:
        parts.nursery.start_soon(wan.serve, parts.dispatcher.answer_remote)
        parts.nursery.start_soon(parts.pool.run, parts.agents, parts.config.retry_join_wan)


def _start_node_tasks(parts: Parts) -> None:
    """Start the tasks that keep this node's catalog entries up to date."""
    config, random = parts.config, parts.random
    coordinate = CoordinateUpdates(
        parts.gossip, parts.access.ask_as_agent, interval=config.coordinate_interval, random=random
    )
    checker = CheckRunner(parts.registrations, random=random, scripts=config.enable_script_checks)
    parts.nursery.start_soon(parts.registrations.run)
    parts.nursery.start_soon(parts.registrations.follow, parts.agents)
    parts.nursery.start_soon(checker.run)
    if not config.serverless:
        parts.nursery.start_soon(coordinate.run)
        parts.nursery.start_soon(parts.problems.run)


async def _run_server(
    parts: Parts,
    machine: Callable[[], RestorableRegistry],
    ready: trio.Event,
) -> None:
    """Bootstrap or join the cluster, then run the Raft server with the registry.

    `ready` is set as soon as requests can be accepted; they are held until there is a leader.
    """
    config, agents, route = parts.config, parts.agents, parts.servers
    assert isinstance(route, ServerRoute), "this agent is a server"

    def wait(reason: str) -> None:
        route.problem = reason
        ready.set()

    raft = await parts.membership.bootstrap(wait)
    registry = machine()
    try:
        async with quorum.open_server(
            config.name,
            registry,
            storage=raft.storage,
            links=raft.links,
            config=config.raft,
            random=Random(parts.random.getrandbits(64)),
        ) as server:
            replica = Replica(server, registry, raft.state.digest)
            settings = AutopilotSettings(replica, config.autopilot)
            autopilot = Autopilot(server, agents, raft.state, lambda: settings.in_force().rules)
            reconciler = Reconciler(
                replica, agents, interval=config.reconcile_interval, guard=_guard(config)
            )
            expiry = Expiry(replica)
            coordinates = CoordinateBatches(server, interval=config.coordinate_interval / 3)
            parts.replica, parts.autopilot = replica, autopilot
            route.outage = autopilot.outage
            access = AccessServer(
                replica, config.acl, datacenter=config.datacenter, directory=config.data_dir
            )
            history = HistoryServer(replica, expiry, parts.access.reader, parts.wall_clock)
            overview = OverviewServer(
                replica, agents, parts.access.reader, parts.wall_clock, autopilot.outage
            )
            answering = (
                *(replica, autopilot, expiry, coordinates, history, overview),
                *(settings, Snapshots(replica), Subscriptions(replica)),
            )
            route.handlers = parts.access.protect_server_handlers(
                handlers_of(*answering), replica, access
            )
            ready.set()
            async with trio.open_nursery() as nursery:
                for part in (replica, autopilot, reconciler, expiry, coordinates, history):
                    nursery.start_soon(part.run)
                if config.acl.enabled:
                    nursery.start_soon(access.run)
    except (quorum.QuorumError, OSError) as error:
        if parts.replica and agents.bootstrapped:
            route.handlers, route.problem = {}, "this server has stopped"  # the others answer
            await parts.problems.report_crash(error)
        raise (AgentFailed if parts.replica else StartError)(str(error)) from error


def _guard(config: AgentConfig) -> Guard | None:
    if config.eviction_share is None:
        return None
    return Guard(config.eviction_share, config.eviction_window)
