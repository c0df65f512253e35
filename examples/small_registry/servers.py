"""The Raft servers, which find each other and the other data centres by gossip."""

from collections.abc import Callable, Sequence
from contextlib import suppress

import trio
from attrs import Factory, frozen

import quorum
import rumor

from .state import Registry

POLL_SECONDS = 0.25
GRACE_SECONDS = 60.0
"""For so long after its start, a server may not have heard of a living node."""


@frozen
class ServerSettings:
    """What makes an agent a server. Servers of all data centres gossip at their `wan_port`."""

    directory: str
    founders: Sequence[str]
    wan_port: int = 0
    wan_seeds: Sequence[str] = ()
    raft: quorum.Config = Factory(quorum.Config)


def advertised(gossip: rumor.Agent, datacenter: str) -> dict[str, str]:
    """Return the address of a server in this data centre, by the living member that names it."""
    metas = {name: gossip.members[name].meta for name in gossip.living()}
    return {name: meta[datacenter] for name, meta in metas.items() if datacenter in meta}


async def run_server(gossip: rumor.Agent, datacenter: str, settings: ServerSettings) -> None:
    """Run a server. The founders start the cluster once all have met; the leader adds others."""
    name, host, config = gossip.name, gossip.address[0], settings.raft
    members = quorum.Members(settings.founders) if name in settings.founders else None
    storage = quorum.JournalStorage(
        settings.directory, node=name, cluster=datacenter, members=members
    )
    links = quorum.TcpLinks(name, datacenter, listen=(host, 0), config=config, await_founders=True)
    async with (
        quorum.open_replica(
            name, Registry(), storage=storage, links=links, config=config
        ) as replica,
        rumor.open_agent(
            f"{name}.{datacenter}",
            cluster="wan",
            bind=f"{host}:{settings.wan_port}",
            seeds=settings.wan_seeds,
            meta={datacenter: links.address},
            config=rumor.Config.wan(),
        ) as wan,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(_lead, gossip, datacenter, replica)
        while True:
            await _advertise(gossip, wan)
            for peer, address in advertised(gossip, datacenter).items():
                if peer != name:
                    links.learn(peer, address)
            await trio.sleep(POLL_SECONDS)


async def _advertise(gossip: rumor.Agent, wan: rumor.Agent) -> None:
    """Tell the local agents this server's address, and one in each other data centre."""
    meta: dict[str, str] = {}
    for name in (*sorted(wan.living()), wan.name):
        meta.update(wan.members[name].meta)
    if meta != gossip.members[gossip.name].meta:
        await gossip.set_meta(meta)


async def _lead(gossip: rumor.Agent, datacenter: str, replica: quorum.Replica[Registry]) -> None:
    """While this server leads, unlist the nodes that have failed, and admit new servers."""
    knows_all_at = trio.current_time() + GRACE_SECONDS

    def is_gone(name: str) -> bool:
        is_known = name in gossip.members or trio.current_time() > knows_all_at
        return is_known and name not in gossip.living()

    while True:
        await trio.sleep(POLL_SECONDS)
        if replica.server.is_leader:
            with suppress(quorum.ProposalError):
                for node in filter(is_gone, replica.peek(lambda state: list(state.nodes))):
                    await replica.do(Registry.set_node, node, [])
                await _admit_one(replica.server, set(advertised(gossip, datacenter)), is_gone)


async def _admit_one(
    server: quorum.Server, living: set[str], is_gone: Callable[[str], bool]
) -> None:
    """Add a new server, in place of a dead one if there is any. Raft promotes it by itself."""
    members = server.statistics().members.everyone
    new = min(living.difference(members), default=None)
    dead = next(filter(is_gone, members), None)
    if new and dead:
        await server.replace_member(dead, new)
    elif new:
        await server.add_member(new)
