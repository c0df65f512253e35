"""Announces a recovery, which stops the old servers and redirects all other agents.

Any holder of the gossip key can forge metadata, so gossip only says whom to call. The proof is the
cluster ID in the handshake of that call, where certificates show who is a server.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Final

import trio

from catalog._cluster.members import KnownAgents
from catalog._cluster.rpc.connections import DIAL_SECONDS_MAX, Connections
from catalog._cluster.status import AgentStatus
from catalog.errors import QuorumError
from quorumkit._net.addresses import Address
from quorumkit._net.cluster_ids import succeeds

ROUND_SECONDS: Final = 1.0
"""The pause between two rounds of calls, and their timeout. A slower dial continues meanwhile."""
ASKED_MAX: Final = 3
"""The number of agents with a newer ID that are called in each round."""
TOLD_MAX: Final = 16
"""The number of servers with an older ID that are called in each round, and of client agents."""


async def spread_recoveries(
    agents: KnownAgents,
    connections: Connections,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Call agents with a newer or older cluster ID, so that all of them learn of a recovery.

    The task counts as started once it has called the agents that already publish a newer ID.
    """
    random = Random(agents.me.name)
    addresses = _choose(agents, random, include_outdated=False)
    await _call_all(connections, addresses, DIAL_SECONDS_MAX + ROUND_SECONDS)
    task_status.started()
    while True:
        # Servers also call those who are behind, because gossip ignores a recovered server at a
        # new address until the old address counts as failed.
        addresses = _choose(agents, random, include_outdated=agents.me.server)
        if addresses:
            await _call_all(connections, addresses, ROUND_SECONDS)
            await trio.sleep(ROUND_SECONDS)
        else:
            await agents.wait_change()


def _choose(agents: KnownAgents, random: Random, *, include_outdated: bool) -> list[Address]:
    """Choose live agents to call: some with a newer ID, and optionally some with an older one."""
    our_id = agents.identity.id
    present = agents.present.values()
    others = [agent for agent in present if agent.alive and agent.metadata.cluster_id != our_id]
    random.shuffle(others)  # otherwise, agents that never answer would fill every round
    newer = [agent for agent in others if succeeds(agent.metadata.cluster_id, our_id)]
    newer.sort(key=lambda agent: not agent.server)  # servers first
    chosen = newer[:ASKED_MAX]
    if include_outdated:
        older = [agent for agent in others if succeeds(our_id, agent.metadata.cluster_id)]
        # Old servers must stop soon, but never publish the new ID, so they have their own quota.
        older_servers = [agent for agent in older if agent.server]
        older_clients = [agent for agent in older if not agent.server]
        chosen += older_servers[:TOLD_MAX]
        chosen += older_clients[:TOLD_MAX]
    return [agent.address for agent in chosen]


async def _call_all(connections: Connections, addresses: list[Address], timeout: float) -> None:
    """Call these agents concurrently, so that the handshakes exchange cluster IDs.

    Answers and errors are ignored.
    """

    async def call(address: Address) -> None:
        with trio.move_on_after(timeout), suppress(QuorumError):
            await connections.call(address, AgentStatus.info)

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(call, address)
